//! `naru kv`: reads and writes the cluster's key-value store.

mod store;

use std::{
    collections::{BTreeSet, HashMap},
    fs::File,
    hash::{BuildHasher as _, RandomState},
    io::{self, BufWriter, Read as _, Write as _},
    path::Path,
};

use anyhow::{Context as _, bail, ensure};
use http::Request;
use k8s_openapi::api::core::v1::Secret;
use naru_application::{
    Application,
    names::{ApplicationName, BOUND_STORES, RUNTIME_CONFIG_KEY},
};
use naru_keyvalue::StoreList;
use naru_keyvalue_client::{Entry, MAX_VALUE_BYTES, check_store_name};
use naru_oci_fallback::Progress;
use naru_wasi_shim::redis_set_command;
pub use store::KeyValueStore;
use store::stores_path;

use crate::{
    args::{KeyValueArgs, KeyValueCommand, OutputFormat},
    cluster::{self, Cluster},
    export,
    output::{self, printable},
    progress::{human_size, shown},
    signals,
};

const DEFAULT_STORE: &str = "default";
/// How far the server's clock may be ahead when it expires a key, in seconds.
const CLOCK_SKEW_SECONDS: u64 = 60;

pub async fn run(args: KeyValueArgs) -> anyhow::Result<()> {
    let needs_application =
        args.store.is_none() && !matches!(args.command, KeyValueCommand::Ls { stores: true, .. });
    ensure!(
        needs_application || args.target.app.is_none(),
        "--store and --stores choose among all stores of the namespace: leave out --app"
    );
    let application = if needs_application { args.target.optional_application()? } else { None };
    let kubeconfig = args.target.cluster.kubeconfig.as_deref();
    let cluster = match args.command {
        KeyValueCommand::Ls { .. } | KeyValueCommand::Get { .. } => cluster::running_or_own(kubeconfig).await,
        _ => cluster::running(kubeconfig).await,
    };
    let cluster = cluster?.without_retries()?;
    let namespace = crate::environment::namespace(&cluster, &args.target.cluster).await?;
    let Cluster { client, .. } = cluster;
    let name = match application {
        Some(name) => store_of(&client, &ApplicationName::new(&namespace, &name)?).await?,
        None => args.store.unwrap_or_else(|| DEFAULT_STORE.into()),
    };
    check_store_name(&name)?;
    let store = KeyValueStore::new(client.clone(), &namespace, &name);
    match args.command {
        KeyValueCommand::Ls { stores: true, output: format } => {
            let list = list_stores(&client, &namespace).await?;
            output::say(match format {
                OutputFormat::Table => table(&list),
                OutputFormat::Json => serde_json::to_string_pretty(&list)?,
            })
        }
        KeyValueCommand::Ls { stores: false, output: format } => list_keys(&store, format).await,
        KeyValueCommand::Get { key } => get(&client, store.value_url(&key)).await,
        KeyValueCommand::Put { key, value } => {
            let value = value.map_or_else(read_stdin, |value| Ok(value.into_encoded_bytes()))?;
            store.set(&key, value).await
        }
        KeyValueCommand::Export { file } => export_store(&store, &name, &file).await,
        KeyValueCommand::Rm { keys } => {
            for key in keys {
                store.delete(&key).await?;
            }
            Ok(())
        }
    }
}

/// The store that the application's guests open as `default`, or a Worker's only one. Names its other stores, which the
/// user may have meant.
async fn store_of(client: &kube::Client, application: &ApplicationName) -> anyhow::Result<String> {
    let ApplicationName { namespace, name } = application;
    let stored = kube::Api::<Application>::namespaced(client.clone(), namespace).get_opt(name).await?;
    let stored = stored.with_context(|| {
        format!("the namespace {namespace} has no application {name}: choose one of `naru kv ls --stores` with --store")
    })?;
    let in_redis = naru_project::redis_labels(&runtime_config(client, application).await);
    ensure!(
        in_redis.iter().all(|label| label != DEFAULT_STORE),
        "{name} keeps its store in Redis: use redis-cli, or --store {name} for the cluster's unused copy"
    );
    let stable = stored.status.as_ref().and_then(|status| status.record(status.version?));
    let shared = &stable.map_or(&stored.spec.version, |stable| &stable.version).key_value_stores;
    let bound = stored.recorded(BOUND_STORES);
    let chosen = opened_store(shared.get(DEFAULT_STORE).unwrap_or(name), &bound, !in_redis.is_empty());
    let chosen = chosen.with_context(|| {
        let names: Vec<_> = bound.iter().map(String::as_str).collect();
        format!(
            "{name} has no default store: choose that of a KV binding with --store: {}",
            printable(&names.join(", "), &[])
        )
    })?;
    let own = list_stores(client, namespace).await?.stores.into_keys();
    let own = own.filter(|store| store.split_once('.').is_some_and(|(owner, _)| owner == name));
    let others: Vec<_> = own.chain(shared.values().cloned()).filter(|store| store != chosen).collect();
    if !others.is_empty() {
        eprintln!(
            "naru: this is the store {chosen}; --store chooses another of {name}: {}",
            others.join(", ")
        );
    }
    Ok(chosen.to_owned())
}

/// A Worker opens only the stores that are `bound`, which need not include the `default` one. `None` if it has several others,
/// or if its only one may be in Redis.
fn opened_store<'a>(default: &'a str, bound: &'a BTreeSet<String>, uses_redis: bool) -> Option<&'a str> {
    if bound.is_empty() || bound.contains(default) {
        return Some(default);
    }
    bound.first().map(String::as_str).filter(|_| bound.len() == 1 && !uses_redis)
}

/// The application's runtime configuration, which may name stores outside the cluster. Empty if it cannot be read.
pub async fn runtime_config(client: &kube::Client, application: &ApplicationName) -> String {
    let secrets = kube::Api::<Secret>::namespaced(client.clone(), &application.namespace);
    let values = secrets.get(&application.secrets()).await.ok().and_then(|secret| secret.data);
    let config = values.as_ref().and_then(|values| values.get(RUNTIME_CONFIG_KEY));
    config.map(|config| String::from_utf8_lossy(&config.0).into_owned()).unwrap_or_default()
}

/// The stores of the namespace that have keys.
pub async fn list_stores(client: &kube::Client, namespace: &str) -> anyhow::Result<StoreList> {
    let request = Request::get(stores_path(namespace)).body(Vec::new())?;
    crate::retry::retry(|| client.request(request.clone())).await
}

async fn list_keys(store: &KeyValueStore, format: OutputFormat) -> anyhow::Result<()> {
    let mut for_json = Vec::new();
    let mut cursor = None;
    loop {
        let page = store.keys(cursor.as_deref()).await?;
        match format {
            OutputFormat::Table => page.keys.iter().try_for_each(|key| output::say(printable(key, &[])))?,
            OutputFormat::Json => for_json.extend(page.keys),
        }
        cursor = page.cursor;
        if cursor.is_none() {
            break;
        }
    }
    match format {
        OutputFormat::Table => Ok(()),
        OutputFormat::Json => output::say(serde_json::to_string_pretty(&for_json)?),
    }
}

async fn export_store(store: &KeyValueStore, name: &str, file: &Path) -> anyhow::Result<()> {
    export::check_absent(file)?;
    let (shutdown, progress) = (signals::shutdown_token()?, Progress::default());
    let draft = export::draft_file(file)?;
    let writing = shown("exporting the keys", &progress, write_commands(store, draft.as_file(), &progress));
    let written = shutdown.run_until_cancelled(writing).await.context("interrupted")?;
    let count = written.with_context(|| format!("cannot export the store {name}"))?;
    ensure!(count > 0, "the store {name} has no keys: choose one of `naru kv ls --stores` with --store");
    export::publish_file(draft, file, false)?;
    let size = human_size(progress.done());
    output::say(format_args!("exported the keys of {name} to {}: {count} ({size})", file.display()))
}

/// Writes a Redis command for each key, and returns their number. Fails unless a second reading finds the same entries.
async fn write_commands(store: &KeyValueStore, file: &File, progress: &Progress) -> anyhow::Result<usize> {
    let (hasher, mut written, mut file) = (RandomState::new(), HashMap::new(), BufWriter::new(file));
    let write = |key: String, entry: Entry| {
        let command = redis_set_command(&key, &entry);
        file.write_all(&command)?;
        progress.add(command.len() as u64);
        written.insert(key, (hasher.hash_one(command), entry.attributes.expires_at));
        anyhow::Ok(())
    };
    store.for_each(write).await?;
    file.flush()?;
    let count = written.len();
    let compare = |key: String, entry: Entry| {
        let hash = hasher.hash_one(redis_set_command(&key, &entry));
        ensure!(written.remove(&key).is_some_and(|(first, _)| first == hash), export::DataChanged);
        anyhow::Ok(())
    };
    store.for_each(compare).await?;
    let now = jiff::Timestamp::now().as_second() as u64 + CLOCK_SKEW_SECONDS;
    let have_expired = written.values().all(|(_, expiry)| expiry.is_some_and(|time| time <= now));
    ensure!(have_expired, export::DataChanged);
    Ok(count)
}

async fn get(client: &kube::Client, url: String) -> anyhow::Result<()> {
    let (head, body) = client.send(Request::get(url).body(kube::client::Body::empty())?).await?.into_parts();
    let value = body.collect_bytes().await?;
    if !head.status.is_success() {
        let status: serde_json::Value = serde_json::from_slice(&value).unwrap_or_default();
        bail!(status["message"].as_str().map_or_else(|| head.status.to_string(), str::to_owned));
    }
    output::write_data(&value)
}

fn read_stdin() -> anyhow::Result<Vec<u8>> {
    let mut value = Vec::new();
    io::stdin()
        .take(MAX_VALUE_BYTES as u64 + 1)
        .read_to_end(&mut value)
        .context("cannot read standard input")?;
    ensure!(value.len() <= MAX_VALUE_BYTES, "the value exceeds the limit of {MAX_VALUE_BYTES} bytes");
    Ok(value)
}

fn table(list: &StoreList) -> String {
    let row = |name: &str, keys: &str, size: &str| format!("{name:32}  {keys:8}  {size}");
    let mut lines = vec![row("STORE", "KEYS", "SIZE")];
    lines.extend(
        list.stores.iter().map(|(name, usage)| row(name, &usage.keys.to_string(), &human_size(usage.bytes))),
    );
    let used = human_size(list.stores.values().map(|usage| usage.bytes).sum());
    lines.push(format!("the namespace uses {used} of {}", human_size(list.quota_bytes)));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use kube::client::Body;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn an_export_fails_for_any_change_but_an_expiry() {
        let entry = |value: &str, expiry: Option<u64>| json!({ "value": value, "expiresAt": expiry });
        for (first, second, has_changed) in [
            (entry("AAAA", None), entry("AAAA", None), false),
            (entry("AAAA", Some(1)), json!(null), false),
            (entry("AAAA", None), entry("BBBB", None), true),
            (entry("AAAA", None), json!(null), true),
            (entry("AAAA", Some(1 << 50)), json!(null), true),
            (json!(null), entry("AAAA", None), true),
        ] {
            let page = |entry: &serde_json::Value| {
                json!({ "entries": if entry.is_null() { json!({}) } else { json!({ "key": entry }) } })
                    .to_string()
            };
            let mut bodies = [&first, &second].map(page).into_iter();
            let server = tower::service_fn(move |_: Request<Body>| {
                let body = Body::from(bodies.next().unwrap().into_bytes());
                std::future::ready(io::Result::Ok(http::Response::new(body)))
            });
            let store = KeyValueStore::new(kube::Client::new(server, "shop"), "shop", "carts");
            let outcome = write_commands(&store, &tempfile::tempfile().unwrap(), &Progress::default()).await;
            let failure = outcome.err().map(|error| error.is::<export::DataChanged>());
            assert_eq!(failure, has_changed.then_some(true), "{first} {second}");
        }
    }

    #[test]
    fn a_worker_gets_no_store_that_it_does_not_open() {
        for (stores, uses_redis, expected) in [
            ("", false, Some("shop")),
            ("shop shop.LINKS", false, Some("shop")),
            ("shop.LINKS", false, Some("shop.LINKS")),
            ("shop.LINKS", true, None),
            ("shop.CARTS shop.LINKS", false, None),
        ] {
            let bound: BTreeSet<_> = stores.split_whitespace().map(String::from).collect();
            assert_eq!(opened_store("shop", &bound, uses_redis), expected, "{stores}");
        }
    }
}
