//! Sorts the keys of a wrangler file that Naru does not follow. One that is not listed here may concern access or data.
//!
//! Specification: `config-schema.json` in the package `wrangler`, and the keys that its earlier versions had.

use std::collections::BTreeSet;

use super::keys::{Keys, is_empty};

/// In any table, these only concern Cloudflare's own resources and tools. Naru gives no version a URL of its own, whatever
/// `preview_urls` says, and keeps the variables of flags as `keep_vars` would. It finds D1's table of migrations by its columns.
const IRRELEVANT_KEYS: &str = "$schema account_id zone_id id preview_id database_id database_name preview_database_id \
                               preview_bucket_name database_internal_env remote experimental_remote local_dev \
                               localConnectionString watch_dir dev miniflare send_metrics dependencies_instrumentation \
                               preview_urls previews keep_vars legacy_env migrations_table \
                               configPath userConfigPath topLevelName definedEnvironments targetEnvironment";

/// Without these, a Worker has the same clients and the same data. The bindings to containers are refused by their own names.
const HARMLESS_KEYS: &str = "base_dir build.upload find_additional_modules keep_names minify no_bundle node_compat \
                             pages_build_output_dir preserve_file_names python_modules type upload_source_maps webpack_config \
                             cache compliance_region first_party_worker limits placement usage_model \
                             logpush observability streaming_tail_consumers tail_consumers \
                             cloudchamber containers \
                             assets.html_handling d1_databases.jurisdiction \
                             r2_buckets.jurisdiction queues.consumers.dead_letter_queue queues.consumers.max_batch_size \
                             queues.consumers.max_batch_timeout queues.consumers.type queues.consumers.visibility_timeout_ms";

/// Dotted keys, without the section of the environment.
#[derive(Default, Clone)]
pub struct OtherKeys {
    /// For a warning. Some are followed by a remark.
    pub harmless: BTreeSet<String>,
    pub unsupported: BTreeSet<String>,
}

impl OtherKeys {
    /// Adds the keys of `rest` that have a value, each after `prefix`.
    pub fn add(&mut self, prefix: &str, rest: &Keys) {
        for (key, _) in
            rest.iter().filter(|(key, value)| !is_listed(IRRELEVANT_KEYS, key) && !is_empty(value))
        {
            let key = format!("{prefix}{key}");
            let keys =
                if is_listed(HARMLESS_KEYS, &key) { &mut self.harmless } else { &mut self.unsupported };
            keys.insert(key);
        }
    }
}

pub fn is_listed(list: &str, key: &str) -> bool {
    list.split(' ').any(|listed| listed == key)
}
