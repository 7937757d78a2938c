//! Lists the imports of a program that Naru does not provide, apart from those that its tools have added unasked.

use std::collections::BTreeMap;

use naru_wasi_shim::Inspection;
use naru_wasm_spin::LockedApplication;

/// Spin's LLM: its interface without a version, and the functions of the first ABI in a command and in a converted
/// module. The SDKs for Python and JavaScript import it for every program.
const LLM: [&str; 5] =
    ["fermyon:spin/llm", "llm::infer", "llm::generate-embeddings", "llm-infer", "llm-generate-embeddings"];

/// The adapters and interpreters of Spin 2 import the sockets of WASI's release candidates for every program. Naru lacks
/// all of `2023-10-18`, and the option `ipv6-only` of `2023-11-10`.
const OLD_SOCKETS_VERSION: &str = "@0.2.0-rc-2023-";

/// The missing imports of one component or core module, after composition.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Missing {
    /// The subject of messages, such as `web.wasm` or `the component web`.
    pub importer: String,
    /// The names as in [`naru_wasi_shim::MissingImports`]. `None` if only compiling the file could find them.
    pub imports: Option<Vec<String>>,
}

impl Missing {
    /// For a file without a Spin manifest.
    pub fn of_file(importer: String, inspection: &Inspection) -> Self {
        Self::new(importer, inspection, false)
    }

    /// For each component of an application. `inspections` has their files, by digest.
    pub fn of_application(
        locked: &LockedApplication,
        inspections: &BTreeMap<String, Inspection>,
    ) -> Vec<Self> {
        let components = locked.components().iter().filter_map(|component| {
            let inspection = inspections.get(component.source.digest.as_ref()?)?;
            let has_ai_models =
                component.metadata.ai_models.as_ref().is_some_and(|models| !models.is_empty());
            Some(Self::new(format!("the component {:.100}", component.id), inspection, has_ai_models))
        });
        components.collect()
    }

    fn new(importer: String, inspection: &Inspection, has_ai_models: bool) -> Self {
        let imports = inspection.missing.as_ref().map(|missing| {
            missing.0.iter().filter(|import| !is_exempt(import, has_ai_models)).cloned().collect()
        });
        Self { importer, imports }
    }
}

/// The name of a missing import without version, function of an interface, or remark: `acme:mail/send` for
/// `acme:mail/send@1.0.0#post`.
pub fn short_name(import: &str) -> &str {
    import.split(['@', '#', ' ']).next().unwrap_or(import)
}

/// Without `ai_models`, Spin refuses each call of the LLM, too.
fn is_exempt(import: &str, has_ai_models: bool) -> bool {
    (LLM.contains(&short_name(import)) && !has_ai_models)
        || (import.starts_with("wasi:sockets/") && import.contains(OLD_SOCKETS_VERSION))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_imports_that_tools_add_are_exempt() {
        for llm in ["fermyon:spin/llm", "fermyon:spin/llm@2.0.0", "llm-infer", "llm::generate-embeddings"] {
            assert!(is_exempt(llm, false) && !is_exempt(llm, true), "{llm}");
        }
        assert!(is_exempt("wasi:sockets/udp@0.2.0-rc-2023-10-18", true));
        assert!(is_exempt("wasi:sockets/tcp@0.2.0-rc-2023-11-10#[method]tcp-socket.ipv6-only", true));
        for other in ["fermyon:spin/llm-tools", "wasi:sockets/tls@0.2.0", "wasi_snapshot_preview1::sock_open"]
        {
            assert!(!is_exempt(other, false), "{other}");
        }
    }
}
