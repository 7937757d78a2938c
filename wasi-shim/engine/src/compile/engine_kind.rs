//! The kinds of wasmtime engine (see `pooled_engine`), and the choice among them.

/// The kind of engine, by the modules that it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub enum EngineKind {
    /// Core modules, and components for WASI 0.2.
    Standard,
    /// Components for WASI 0.3.
    Concurrent,
    /// Large services that are not optimized yet. Compiling takes a tenth of the time, and the code is slower.
    Baseline,
}

impl EngineKind {
    /// Whether the engine supports WASI 0.3.
    pub fn is_concurrent(self) -> bool {
        matches!(self, Self::Concurrent | Self::Baseline)
    }

    /// Chooses an engine by searching the binary for interface names and versions. A binary with a false match still
    /// runs.
    pub fn of(wasm: &[u8]) -> Self {
        let names = |interface: &[u8]| memchr::memmem::find(wasm, interface).is_some();
        if names(b"@0.3.") || names(b"[async-l") { Self::Concurrent } else { Self::Standard }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_engine_is_chosen_by_the_interfaces_in_the_binary() {
        assert_eq!(
            EngineKind::of(b"\0asm\x0d\0\x01\0 wasi:http/incoming-handler@0.2.3"),
            EngineKind::Standard
        );
        assert_eq!(EngineKind::of(b"\0asm\x0d\0\x01\0 wasi:http/handler@0.3.0"), EngineKind::Concurrent);
        assert_eq!(EngineKind::of(b""), EngineKind::Standard);
    }
}
