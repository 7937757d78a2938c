//! `naru inspect`: shows how Naru runs a WebAssembly file, and which of its imports Naru provides.
//!
//! The imports are checked by the linker that nodes use, so there is no second list of interfaces.

use anyhow::Context as _;
use naru_oci_fallback::content_digest;
use naru_wasi_shim::{FileFormat, Inspection, MissingImports, ModuleKind};
use serde::Serialize;

use crate::{
    args::{InspectArgs, OutputFormat},
    output,
    progress::human_size,
};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    digest: String,
    /// In bytes.
    size: u64,
    format: &'static str,
    /// A file does not record the name of its world. This is the one with the export that Naru calls.
    world: Option<&'static str>,
    /// What calls the file; `None` for a library.
    trigger: Option<&'static str>,
    exports: Vec<String>,
    imports: Vec<Import>,
}

#[derive(Serialize)]
struct Import {
    name: String,
    /// `yes`, `no`, `partly` or `unknown`.
    provided: &'static str,
    /// The missing functions and resources of an interface that is partly provided.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String>,
}

pub fn run(args: &InspectArgs) -> anyhow::Result<()> {
    anyhow::ensure!(!args.file.is_dir(), "{} is a directory: give a .wasm file", args.file.display());
    let wasm = naru_project::read_file(&args.file)?;
    let inspection =
        naru_wasi_shim::inspect(&wasm).with_context(|| format!("cannot inspect {}", args.file.display()))?;
    let report = Report::new(&wasm, inspection);
    match args.output {
        OutputFormat::Json => output::say(serde_json::to_string_pretty(&report)?),
        OutputFormat::Table => output::say(report.text()),
    }
}

impl Report {
    fn new(wasm: &[u8], inspection: Inspection) -> Self {
        let (world, trigger) = inspection.kind.map(world_and_trigger).unzip();
        let missing = inspection.missing.as_ref();
        Self {
            digest: content_digest(wasm),
            size: wasm.len() as u64,
            format: match inspection.format {
                FileFormat::Module => "module",
                FileFormat::Component => "component",
                FileFormat::ConvertedModule => "module, run as a component",
            },
            world,
            trigger,
            exports: inspection.exports,
            imports: inspection.imports.into_iter().map(|name| Import::new(name, missing)).collect(),
        }
    }

    fn text(&self) -> String {
        let mut lines = vec![
            format!("Format:   {} ({})", self.format, human_size(self.size)),
            format!("Digest:   {}", self.digest),
            format!("World:    {}", self.world.unwrap_or("none that Naru knows")),
            format!("Trigger:  {}", self.trigger.unwrap_or("none, so Naru cannot run it")),
        ];
        // The names in a core module can be any text, and must not control the terminal.
        for (index, export) in self.exports.iter().enumerate() {
            lines.push(format!("{:10}{}", if index == 0 { "Exports:" } else { "" }, export.escape_debug()));
        }
        if !self.imports.is_empty() {
            lines.push("\nPROVIDED  IMPORT".into());
        }
        for Import { name, provided, missing } in &self.imports {
            let without =
                if missing.is_empty() { String::new() } else { format!(" (not {})", missing.join(", ")) };
            lines.push(format!("{provided:10}{}{without}", name.escape_debug()));
        }
        if self.trigger.is_some()
            && self.imports.iter().any(|import| matches!(import.provided, "no" | "partly"))
        {
            lines.push("\nIt runs, but a call of a function that is not provided fails.".into());
        }
        lines.join("\n")
    }
}

impl Import {
    fn new(name: String, all_missing: Option<&MissingImports>) -> Self {
        let member =
            |item: &String| Some(item.strip_prefix(&name)?.strip_prefix('#')?.escape_debug().to_string());
        let missing: Vec<_> = all_missing.into_iter().flat_map(|all| &all.0).filter_map(member).collect();
        let provided = match all_missing {
            None => "unknown",
            Some(all) if all.0.contains(&name) => "no",
            Some(_) if missing.is_empty() => "yes",
            Some(_) => "partly",
        };
        Self { name, provided, missing }
    }
}

fn world_and_trigger(kind: ModuleKind) -> (&'static str, &'static str) {
    match kind {
        ModuleKind::Preview1Command => ("wasi_snapshot_preview1", "command"),
        ModuleKind::Command02 => ("wasi:cli/command@0.2", "command"),
        ModuleKind::Command03 => ("wasi:cli/command@0.3", "command"),
        ModuleKind::Http02 => ("wasi:http/proxy@0.2", "http"),
        ModuleKind::Http03 => ("wasi:http/service@0.3", "http"),
        ModuleKind::SpinHttp => ("fermyon:spin/http-trigger", "http"),
        ModuleKind::Redis => ("fermyon:spin/redis-trigger", "redis"),
        ModuleKind::AsyncRedis => ("spin:up/redis-trigger", "redis"),
        ModuleKind::Mqtt => ("spin:mqtt-trigger/spin-mqtt", "mqtt"),
        ModuleKind::Messaging => ("wasmcloud:messaging/handler@0.2", "messaging"),
        ModuleKind::Cron => ("fermyon:spin-cron/spin-cron@2", "cron"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(wat: &str) -> String {
        let wasm = wat::parse_str(wat).unwrap();
        Report::new(&wasm, naru_wasi_shim::inspect(&wasm).unwrap()).text()
    }

    #[test]
    fn each_import_of_a_library_says_whether_it_is_provided() {
        let text = text(
            r#"(component
                (import "wasi:random/random@0.2.0" (instance (export "get-random-u64" (func (result u64)))))
                (import "wasi:clocks/monotonic-clock@0.2.0" (instance
                    (export "now" (func (result u64))) (export "rewind" (func))))
                (import "acme:fax/send@1.0.0" (instance (export "send" (func)))))"#,
        );
        let expected = "Trigger:  none, so Naru cannot run it\n\nPROVIDED  IMPORT\nyes       wasi:random/random@0.2.0\n\
                        partly    wasi:clocks/monotonic-clock@0.2.0 (not rewind)\nno        acme:fax/send@1.0.0";
        assert!(text.ends_with(expected), "{text}");
    }

    #[test]
    fn the_names_of_a_module_cannot_control_the_terminal() {
        let text = text(r#"(module (import "env" "\1b[2J" (func)) (func (export "_start")))"#);
        assert!(text.contains("Trigger:  command\nExports:  _start\n"), "{text}");
        assert!(text.contains("no        env::\\u{1b}[2J\n\nIt runs, but"), "{text}");
    }
}
