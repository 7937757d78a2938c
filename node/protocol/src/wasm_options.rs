//! The options that a pod sets for a WebAssembly container.

use naru_wasm_settings::AllowedHosts;
use serde::{Deserialize, Serialize};

/// A container annotation: its [`WasmOptions`] in JSON, unless they are the default ones. CRI has no field for them.
pub const WASM_OPTIONS: &str = "naru.dev/wasm-options";
/// The prefix of the annotations that users write.
const PREFIX: &str = "wasm.naru.dev/";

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
}

impl WasmOptions {
    /// Reads the pod's annotations `wasm.naru.dev/OPTION`. With the suffix `.CONTAINER`, one applies to that container alone.
    ///
    /// # Errors
    /// A user-facing message. An unknown option is an error, too: a misspelt limit would otherwise not apply.
    pub fn from_annotations<'a>(
        annotations: impl IntoIterator<Item = (&'a String, &'a String)>,
        container: &str,
    ) -> Result<Self, String> {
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
                    .map_err(|error| format!("annotation {PREFIX}{name}: {error}"))?;
            }
        }
        Ok(options)
    }

    fn set(&mut self, option: &str, text: &str) -> Result<(), String> {
        match option {
            "max-requests-per-instance" => {
                let max = text.parse().map_err(|_| format!("\"{text}\" is not a number of requests"))?;
                self.max_requests_per_instance = Some(max);
            }
            "allowed-outbound-hosts" => {
                self.allowed_outbound_hosts =
                    Some(AllowedHosts::parse(items(text)).map_err(|error| error.to_string())?);
            }
            "key-value-store" => self.key_value_store = Some(store_name(text)?),
            "key-value-stores" => {
                self.key_value_stores = items(text).map(store_name).collect::<Result<_, _>>()?;
            }
            _ => {
                return Err(
                    "it is none of max-requests-per-instance, allowed-outbound-hosts and key-value-store(s)"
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

fn store_name(name: &str) -> Result<String, String> {
    naru_keyvalue_client::check_store_name(name).map_err(|error| error.to_string())?;
    Ok(name.to_owned())
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn an_annotation_for_one_container_overrides_that_of_the_pod() {
        let annotations =
            [("", "100"), (".web", "1"), (".odd", "many"), ("s.typo", "1")].map(|(suffix, value)| {
                (format!("wasm.naru.dev/max-requests-per-instance{suffix}"), value.to_owned())
            });
        let annotations = HashMap::from(annotations);
        let of = |container| WasmOptions::from_annotations(&annotations, container);
        assert_eq!(of("web").unwrap().max_requests_per_instance, Some(1));
        assert_eq!(of("side").unwrap().max_requests_per_instance, Some(100));
        assert!(of("typo").unwrap_err().contains("it is none of"));
        assert!(of("odd").unwrap_err().contains("\"many\" is not a number"));
    }
}
