//! The options that a pod sets for a WebAssembly container.
//!
//! The API server and the nodes parse them with the same code, so a value that is stored also starts.

use std::{collections::BTreeMap, num::NonZeroU32, time::Duration};

use naru_model::{duration::parse_go, quantity::Quantity};
use naru_wasm_settings::{AllowedHosts, RequestLimits};
use serde::{Deserialize, Serialize};

/// The prefix of the annotations that users write.
pub const PREFIX: &str = "wasm.naru.dev/";
/// With a shorter idle timeout, a pod could keep its node busy with loading and unloading.
const MIN_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_REASON_BYTES: usize = 200;
const MAX_STORE_NAME_BYTES: usize = 128;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct WasmOptions {
    /// `None` leaves the choice to the version of WASI.
    pub max_requests_per_instance: Option<u32>,
    pub allowed_outbound_hosts: Option<AllowedHosts>,
    /// The cluster's store behind the label `default`.
    pub key_value_store: Option<String>,
    /// Further stores of the cluster, which guests open by their names.
    pub key_value_stores: Vec<String>,
    /// Stores of the cluster that guests open by another label, written as `LABEL=STORE`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub key_value_labels: BTreeMap<String, String>,
    /// The owner of the SQLite databases in the cluster's data store. With `None`, they are files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sqlite: Option<String>,
    /// The blob store in the cluster's data store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blobs: Option<String>,
    /// The owner of the queues that guests send to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queues: Option<String>,
    /// Further Queues, by the names to which guests send.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub send_to: BTreeMap<String, String>,
    pub requests: RequestLimits,
    /// The time without requests after which the node unloads a service. `None` keeps it loaded.
    pub idle_timeout: Option<Duration>,
    /// Whether the container runs its module's command, also if the module could serve requests.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_task: bool,
    /// The reason of the restore point that each replicated database gets before the container starts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore_point: Option<String>,
}

/// An option or its value is invalid. The message is for the user who wrote it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct OptionError(String);

impl WasmOptions {
    /// Reads the pod's annotations `wasm.naru.dev/OPTION`. With the suffix `.CONTAINER`, one applies to that container alone.
    ///
    /// # Errors
    /// An unknown option is an error, too: a misspelt limit would otherwise not apply.
    pub fn from_annotations<'a>(
        annotations: impl IntoIterator<Item = (&'a String, &'a String)>,
        container: &str,
    ) -> Result<Self, OptionError> {
        let mut ours: Vec<_> = annotations
            .into_iter()
            .filter_map(|(name, value)| Some((name.strip_prefix(PREFIX)?, value)))
            .collect();
        // Those with a suffix come later, and so they win.
        ours.sort_unstable();
        let mut options = Self::default();
        for (name, value) in ours {
            let (option, target) = name.split_once('.').unwrap_or((name, container));
            if target == container {
                options
                    .set(option, value.trim())
                    .map_err(|error| OptionError(format!("annotation {PREFIX}{name}: {error}")))?;
            }
        }
        Ok(options)
    }

    /// Checks that the suffix of each annotation names a container of the pod.
    ///
    /// # Errors
    /// If one does not: a limit with a misspelt suffix would not apply.
    pub fn check_suffixes<'a>(
        names: impl IntoIterator<Item = &'a String>,
        is_container: impl Fn(&str) -> bool,
    ) -> Result<(), OptionError> {
        let mut suffixed = names.into_iter().filter_map(|name| name.strip_prefix(PREFIX)?.split_once('.'));
        suffixed.find(|(_, container)| !is_container(container)).map_or(Ok(()), |(option, container)| {
            Err(OptionError(format!(
                "annotation {PREFIX}{option}.{container}: the pod has no container \"{container}\""
            )))
        })
    }

    /// Checks the value of the annotation `wasm.naru.dev/OPTION`.
    ///
    /// # Errors
    /// The message lacks the annotation's name.
    pub fn check(option: &str, text: &str) -> Result<(), OptionError> {
        Self::default().set(option, text.trim()).map_err(OptionError)
    }

    fn set(&mut self, option: &str, text: &str) -> Result<(), String> {
        match option {
            "max-requests-per-instance" => {
                let max = text.parse().map_err(|_| format!("\"{text}\" is not a number of requests"))?;
                self.max_requests_per_instance = Some(max);
            }
            "max-concurrent-requests" => self.requests.concurrency = Some(count(text)?),
            "max-concurrent-requests-per-instance" => {
                self.requests.concurrency_per_instance = Some(count(text)?);
            }
            "request-memory-limit" => self.requests.memory_bytes = Some(bytes(text)?),
            "request-cpu-limit" => self.requests.cpu_time = Some(duration(text)?),
            "request-timeout" => self.requests.timeout = Some(duration(text)?),
            "idle-timeout" => {
                let timeout = duration(text).ok().filter(|timeout| *timeout >= MIN_IDLE_TIMEOUT);
                let invalid = || format!("\"{text}\" is not a duration of at least 1s, such as 30s or 5m");
                self.idle_timeout = Some(timeout.ok_or_else(invalid)?);
            }
            "allowed-outbound-hosts" => {
                self.allowed_outbound_hosts =
                    Some(AllowedHosts::parse(items(text)).map_err(|error| error.to_string())?);
            }
            "key-value-store" => self.key_value_store = Some(store_name(text)?),
            "key-value-stores" => {
                let names = items(text).filter(|item| !item.contains('='));
                self.key_value_stores = names.map(store_name).collect::<Result<_, _>>()?;
                self.key_value_labels.clear();
                for (label, store) in items(text).filter_map(|item| item.split_once('=')) {
                    self.key_value_labels.insert(store_name(label)?, store_name(store)?);
                }
            }
            "sqlite" => self.sqlite = Some(owner_name(text)?),
            "blobs" => self.blobs = Some(owner_name(text)?),
            "queues" => self.queues = Some(owner_name(text)?),
            "send-to" => self.send_to = items(text).map(named_queue).collect::<Result<_, _>>()?,
            "task" => {
                self.is_task = text.parse().map_err(|_| format!("\"{text}\" is neither true nor false"))?;
            }
            "restore-point" => {
                let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b' ');
                if !is_plain || !(1..=MAX_REASON_BYTES).contains(&text.len()) {
                    return Err(format!("a reason has 1 to {MAX_REASON_BYTES} letters, digits and spaces"));
                }
                self.restore_point = Some(text.into());
            }
            _ => {
                return Err(
                    "it is none of max-requests-per-instance, max-concurrent-requests(-per-instance), \
                     request-memory-limit, request-cpu-limit, request-timeout, idle-timeout, \
                     allowed-outbound-hosts, key-value-store(s), task, restore-point, sqlite, blobs, queues and send-to"
                        .into(),
                );
            }
        }
        Ok(())
    }
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split([',', ' ', '\n']).filter(|item| !item.is_empty())
}

fn count(text: &str) -> Result<NonZeroU32, String> {
    text.parse().map_err(|_| format!("\"{text}\" is not a number above zero"))
}

fn bytes(text: &str) -> Result<u64, String> {
    let bytes = text.parse::<Quantity>().ok().and_then(|quantity| u64::try_from(quantity.value()).ok());
    bytes
        .filter(|bytes| *bytes > 0)
        .ok_or_else(|| format!("\"{text}\" is not a size above zero, such as 64Mi"))
}

fn duration(text: &str) -> Result<Duration, String> {
    let duration = parse_go(text).ok().and_then(|duration| Duration::try_from(duration).ok());
    let duration = duration.filter(|duration| !duration.is_zero());
    duration.ok_or_else(|| format!("\"{text}\" is not a duration above zero, such as 500ms or 30s"))
}

/// Reads `NAME=QUEUE`, or a `QUEUE` that guests call by its own name.
fn named_queue(item: &str) -> Result<(String, String), String> {
    let (name, queue) = item.split_once('=').unwrap_or((item, item));
    let both = owner_name(name).ok().zip(owner_name(queue).ok());
    both.ok_or_else(|| format!("\"{item:.100}\" is neither QUEUE nor NAME=QUEUE, such as mail=orders.mail"))
}

/// Checks the name of an owner of data, or of a blob store.
fn owner_name(name: &str) -> Result<String, String> {
    let name = store_name(name)?;
    if name.starts_with('.') {
        Err(format!("invalid store name {name:?}: it must not begin with '.'"))
    } else {
        Ok(name)
    }
}

/// Checks the name of a key-value store.
pub fn check_store_name(name: &str) -> Result<(), OptionError> {
    store_name(name).map(drop).map_err(OptionError)
}

fn store_name(name: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if (1..=MAX_STORE_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(name.to_owned());
    }
    let shown: String = name.chars().take(MAX_STORE_NAME_BYTES).collect();
    Err(format!(
        "invalid store name {shown:?}: use 1 to {MAX_STORE_NAME_BYTES} letters, digits, '.', '_' and '-'"
    ))
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    /// The store's client has the rule, too, but would bring tokio along.
    #[test]
    fn store_names_are_those_that_the_store_accepts() {
        let letters = (0..=u8::MAX).map(|byte| char::from(byte).to_string());
        for name in letters.chain([0, 128, 129].map(|length| "a".repeat(length))) {
            let is_accepted = naru_keyvalue_client::check_store_name(&name).is_ok();
            assert_eq!(store_name(&name).is_ok(), is_accepted, "{name:?}");
        }
    }

    #[test]
    fn a_suffix_must_name_a_container() {
        let check =
            |name: &str| WasmOptions::check_suffixes([&name.to_owned()], |container| container == "web");
        for name in ["wasm.naru.dev/request-timeout", "wasm.naru.dev/request-timeout.web", "example.com/a.b"]
        {
            assert_eq!(check(name), Ok(()));
        }
        assert!(
            check("wasm.naru.dev/allowed-outbound-hosts.wbe")
                .unwrap_err()
                .to_string()
                .ends_with("no container \"wbe\"")
        );
    }

    #[test]
    fn request_limits_have_units_and_are_above_zero() {
        let parse = |option: &str, value: &str| {
            let annotations = HashMap::from([(format!("{PREFIX}{option}"), value.to_owned())]);
            WasmOptions::from_annotations(&annotations, "web").map(|options| options.requests)
        };
        assert_eq!(parse("request-memory-limit", "2Mi").unwrap().memory_bytes, Some(2 << 20));
        assert_eq!(parse("request-cpu-limit", "50ms").unwrap().cpu_time, Some(Duration::from_millis(50)));
        for option in [
            "max-concurrent-requests",
            "max-concurrent-requests-per-instance",
            "request-memory-limit",
            "request-cpu-limit",
            "request-timeout",
        ] {
            for value in ["0", "-1", "-1s", "much"] {
                assert!(
                    parse(option, value).unwrap_err().to_string().contains("above zero"),
                    "{option}: {value}"
                );
            }
        }
    }

    #[test]
    fn a_store_is_opened_by_its_name_or_by_a_label() {
        let parse = |value: &str| {
            let annotations = HashMap::from([(format!("{PREFIX}key-value-stores"), value.to_owned())]);
            WasmOptions::from_annotations(&annotations, "web")
        };
        let options = parse("carts, cache=shared").unwrap();
        assert_eq!(options.key_value_stores, ["carts"]);
        assert_eq!(options.key_value_labels, BTreeMap::from([("cache".to_owned(), "shared".to_owned())]));
        assert!(["a=", "=b", "a=b=c"].iter().all(|value| parse(value).is_err()));
    }

    #[test]
    fn each_kind_of_data_has_its_own_owner() {
        let annotations = [("sqlite", "a"), ("blobs", "b"), ("queues", "c.d")];
        let annotations =
            HashMap::from(annotations.map(|(name, value)| (format!("{PREFIX}{name}"), value.to_owned())));
        let options = WasmOptions::from_annotations(&annotations, "web").unwrap();
        assert_eq!([options.sqlite, options.blobs, options.queues].map(Option::unwrap), ["a", "b", "c.d"]);
        assert!(["", ".a", "a/b"].iter().all(|name| WasmOptions::check("sqlite", name).is_err()));
    }

    #[test]
    fn a_queue_is_sent_to_by_its_own_name_or_by_another() {
        let annotations = HashMap::from([(format!("{PREFIX}send-to"), "a.b, mail=orders.mail".to_owned())]);
        let expected =
            [("a.b", "a.b"), ("mail", "orders.mail")].map(|(name, queue)| (name.into(), queue.into()));
        assert_eq!(WasmOptions::from_annotations(&annotations, "web").unwrap().send_to, expected.into());
        assert!(["a=", "=b", "a=b=c", "a/b"].iter().all(|item| WasmOptions::check("send-to", item).is_err()));
    }

    #[test]
    fn an_idle_timeout_is_at_least_a_second() {
        let parse = |value: &str| {
            let annotations = HashMap::from([(format!("{PREFIX}idle-timeout"), value.to_owned())]);
            WasmOptions::from_annotations(&annotations, "web").map(|options| options.idle_timeout)
        };
        assert_eq!(parse("1m30s"), Ok(Some(Duration::from_secs(90))));
        for value in ["0", "999ms", "-1s", "60"] {
            assert!(parse(value).unwrap_err().to_string().contains("at least 1s"), "{value}");
        }
    }

    #[test]
    fn an_annotation_for_one_container_overrides_that_of_the_pod() {
        let annotations =
            [("", "100"), (".web", "1"), (".odd", "many"), ("s.typo", "1")].map(|(suffix, value)| {
                (format!("wasm.naru.dev/max-requests-per-instance{suffix}"), value.to_owned())
            });
        let annotations = HashMap::from(annotations);
        let options = |container| WasmOptions::from_annotations(&annotations, container);
        assert_eq!(options("web").unwrap().max_requests_per_instance, Some(1));
        assert_eq!(options("side").unwrap().max_requests_per_instance, Some(100));
        assert!(options("typo").unwrap_err().to_string().contains("it is none of"));
        assert!(options("odd").unwrap_err().to_string().contains("\"many\" is not a number"));
    }
}
