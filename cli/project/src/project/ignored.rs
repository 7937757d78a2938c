//! Finds the files and keys of a project that are meant for another host, and have no effect here.

use std::{collections::BTreeSet, path::Path};

use toml::{Table, Value};

use super::spin;

const OTHER_MANIFESTS: [&str; 7] = [
    ".wash/config.yaml",
    "fastly.toml",
    "wadm.yaml",
    "wasmcloud.toml",
    "wrangler.json",
    "wrangler.jsonc",
    "wrangler.toml",
];

// The keys of a Spin manifest, version 1 or 2, that Naru follows, or that only describe.
const TOP_KEYS: &str = "spin_manifest_version spin_version application variables trigger component name version description authors";
const APPLICATION_KEYS: &str = "name version description authors trigger tool";
const VARIABLE_KEYS: &str = "default required secret description";
const TRIGGER_KEYS: &str = "id component route base executor static_response address channel dependencies \
                            topic qos username password keep_alive_interval cron_expression";
const COMPONENT_KEYS: &str = "id trigger source description environment files exclude_files variables config dependencies \
                              dependencies_inherit_configuration \
                              allowed_outbound_hosts allowed_http_hosts key_value_stores sqlite_databases databases build tool";
const BUILD_KEYS: &str = "command workdir watch";

/// A sentence for each such file in `dir` but the project's own `manifest`, and one for the keys of its Spin manifest.
pub fn warnings(
    dir: &Path,
    manifest: &Path,
    uses_public_dir: bool,
    spin_manifest: Option<&Table>,
) -> Vec<String> {
    let others =
        OTHER_MANIFESTS.into_iter().filter(|name| dir.join(name).is_file() && !manifest.ends_with(name));
    let mut warnings: Vec<_> = others
        .map(|name| {
            let exception =
                if name == "wasmcloud.toml" { ", apart from its Rust target and WIT" } else { "" };
            format!("{name} has no effect in Naru{exception}: put the settings that you need into naru.toml")
        })
        .collect();
    let keys = spin_manifest.map(ignored_keys).unwrap_or_default();
    if !keys.is_empty() {
        warnings.push(format!("these keys of the Spin manifest have no effect in Naru: {}", keys.join(", ")));
    }
    let packed: Vec<_> = spin_manifest.into_iter().flat_map(spin::components).flat_map(spin::files).collect();
    let may_be_packed = |path: &&str| {
        let path = path.trim_start_matches("./");
        path.starts_with("public") || path.starts_with("**") || matches!(path, "" | ".")
    };
    if dir.join("public").is_dir() && !uses_public_dir && !packed.iter().any(may_be_packed) {
        let remedy =
            if spin_manifest.is_some() { "in `files` of spin.toml" } else { "as `assets` in naru.toml" };
        warnings.push(format!("the directory public is not deployed: name it {remedy}"));
    }
    warnings
}

fn ignored_keys(manifest: &Table) -> Vec<String> {
    let components = spin::components(manifest);
    let builds = components.iter().filter_map(|component| component.get("build")).collect();
    let tables: [(&str, Vec<&Value>, &str); 5] = [
        ("application.", manifest.get("application").into_iter().collect(), APPLICATION_KEYS),
        ("variables.*.", spin::members(manifest.get("variables")), VARIABLE_KEYS),
        ("trigger.*.", spin::triggers(manifest), TRIGGER_KEYS),
        ("component.*.build.", builds, BUILD_KEYS),
        ("component.*.", components, COMPONENT_KEYS),
    ];
    let mut found = BTreeSet::new();
    let mut check = |prefix: &str, table: &Table, known: &str| {
        let unknown = table.keys().filter(|key| known.split(' ').all(|name| name != key.as_str()));
        found.extend(unknown.map(|key| format!("{prefix}{key}")));
    };
    check("", manifest, TOP_KEYS);
    for (prefix, values, known) in tables {
        for table in values.into_iter().filter_map(Value::as_table) {
            check(prefix, table, known);
        }
    }
    found.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_for_other_hosts_are_named() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("public")).unwrap();
        let found = |manifest: &str| {
            warnings(dir.path(), Path::new("spin.toml"), false, Some(&toml::from_str(manifest).unwrap()))
                .join("\n")
        };
        let packed =
            "trigger.http = [{ route = '/', component = 'a' }]\ncomponent.a.files = [{ source = 'public' }]";
        assert_eq!(found(packed), "");
        let text = found("component.a = { ai_models = [], key_value_store = [], build.wacth = [] }");
        let keys = ": component.*.ai_models, component.*.build.wacth, component.*.key_value_store\n";
        assert!(text.contains(keys) && text.contains("public is not deployed"), "{text}");
        std::fs::write(dir.path().join("wasmcloud.toml"), "").unwrap();
        assert!(found(packed).starts_with("wasmcloud.toml has no effect"));
    }
}
