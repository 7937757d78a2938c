//! A Rust package, which cargo builds.

use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail};
use async_trait::async_trait;
use serde::Deserialize;
use tokio::process::Command;

use super::{Detected, unsupported::refusal};
use crate::project::{
    file::ProjectFile,
    kind::{Built, Kind},
    manifest::{read_toml, text_at},
    output, process,
    toolchain::Toolchain,
};

const MANIFEST: &str = "Cargo.toml";
const TARGET: &str = "wasm32-wasip2";
/// Crates that only programs for WASI depend on.
const WASI_CRATES: [&str; 8] =
    ["spin-sdk", "wasi", "wasip2", "wasip3", "wasmcloud-component", "wit-bindgen", "wstd", "wstd-axum"];

/// Crates with which a server listens on a socket of its own.
const SERVER_CRATES: [&str; 6] = ["axum", "actix-web", "rocket", "warp", "poem", "tokio"];

struct Cargo {
    dir: PathBuf,
    manifest: PathBuf,
    output: Option<PathBuf>,
}

/// Finds only a package that is known to be for WASI.
pub fn detect_wasm(dir: &Path, file: Option<&ProjectFile>) -> Detected {
    let has_crate = find_dependency(&dir.join(MANIFEST), &WASI_CRATES).is_some();
    let config = read_toml(&dir.join(".cargo/config.toml")).unwrap_or_default();
    let has_target =
        text_at(&config, &["build", "target"]).is_some_and(|target| target.starts_with("wasm32-wasi"));
    if has_crate || has_target { detect(dir, file) } else { Ok(None) }
}

pub fn detect(dir: &Path, file: Option<&ProjectFile>) -> Detected {
    let manifest = dir.join(MANIFEST);
    if !manifest.is_file() {
        return Ok(None);
    }
    Ok(Some(Box::new(Cargo { dir: dir.to_owned(), manifest, output: output::named(dir, file) })))
}

/// The first of `names` on which a manifest depends.
fn find_dependency(manifest: &Path, names: &[&'static str]) -> Option<&'static str> {
    let manifest = read_toml(manifest).ok()?;
    let lists =
        [manifest.get("dependencies"), manifest.get("workspace").and_then(|table| table.get("dependencies"))];
    names.iter().copied().find(|name| lists.iter().flatten().any(|list| list.get(*name).is_some()))
}

/// Adds the next step to the `error` of a build, if the package is a server for Linux.
fn explain_failure(error: anyhow::Error, manifest: &Path) -> anyhow::Error {
    let (None, Some(name)) =
        (find_dependency(manifest, &WASI_CRATES), find_dependency(manifest, &SERVER_CRATES))
    else {
        return error;
    };
    let refusal = refusal(&format!("{MANIFEST} has {name}, whose server does not compile to WebAssembly"));
    let port = if name == "axum" { "; or serve the router with the crate wstd-axum" } else { "" };
    anyhow!("{refusal}{port}")
}

#[async_trait(?Send)]
impl Kind for Cargo {
    fn manifest(&self) -> &Path {
        &self.manifest
    }

    fn declared_name(&self) -> anyhow::Result<Option<String>> {
        Ok(text_at(&read_toml(&self.manifest)?, &["package", "name"]))
    }

    fn toolchains(&self) -> anyhow::Result<Vec<Toolchain>> {
        Ok(vec![Toolchain::Rust { target: TARGET }])
    }

    async fn build(&self) -> anyhow::Result<Built> {
        build(&self.dir, self.output.clone()).await.map(Built::File)
    }

    async fn built(&self) -> anyhow::Result<Built> {
        let path = match &self.output {
            Some(path) => path.clone(),
            None => usual_output(&self.dir, &self.declared_name()?.unwrap_or_default()),
        };
        output::require(path).map(Built::File)
    }

    fn is_replaced_by_command(&self) -> bool {
        true
    }
}

/// Returns `output`, or else the only program that cargo wrote.
async fn build(dir: &Path, output: Option<PathBuf>) -> anyhow::Result<PathBuf> {
    // Only cargo knows its target directory, so it reports its files. The compiler's errors still go to stderr.
    let mut command = Command::new("cargo");
    command.args(["build", "--release", "--target", TARGET, "--message-format=json-render-diagnostics"]);
    let messages = process::output("cargo build", command.current_dir(dir)).await;
    let messages = messages.map_err(|error| explain_failure(error, &dir.join(MANIFEST)))?;
    if let Some(output) = output {
        return Ok(output);
    }
    match wasm_files(&messages).as_slice() {
        [file] => Ok(file.clone()),
        [] => bail!("cargo wrote no .wasm file: add `crate-type = [\"cdylib\"]` to [lib] in Cargo.toml"),
        [one, other, ..] => bail!(
            "cargo wrote several programs, such as {} and {}: give the directory of one package, or its file",
            one.display(),
            other.display()
        ),
    }
}

/// The file of the package in `dir`, found without cargo, which a host that only deploys may lack.
fn usual_output(dir: &Path, package: &str) -> PathBuf {
    // A library has `_` for each `-`. A workspace has its target directory above the package.
    let files =
        [package.replace('-', "_"), package.into()].map(|name| format!("{TARGET}/release/{name}.wasm"));
    let targets: Vec<_> = match std::env::var_os("CARGO_TARGET_DIR") {
        Some(target) => vec![dir.join(target)],
        None => dir
            .ancestors()
            .filter(|dir| dir.join("Cargo.toml").is_file())
            .map(|dir| dir.join("target"))
            .collect(),
    };
    let mut candidates = targets.iter().flat_map(|target| files.iter().map(move |file| target.join(file)));
    candidates.find(|file| file.is_file()).unwrap_or_else(|| dir.join("target").join(&files[0]))
}

/// The WebAssembly files in cargo's messages, without those of dependencies.
fn wasm_files(messages: &str) -> Vec<PathBuf> {
    #[derive(Deserialize)]
    struct Artifact {
        filenames: Vec<PathBuf>,
    }
    let artifacts = messages.lines().filter_map(|line| serde_json::from_str::<Artifact>(line).ok());
    let is_program = |file: &PathBuf| {
        file.extension().is_some_and(|extension| extension == "wasm")
            && file.parent().is_some_and(|dir| dir.ends_with("release"))
    };
    artifacts.flat_map(|artifact| artifact.filenames).filter(is_program).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_does_not_compile_is_pointed_to_a_dockerfile() {
        let dir = tempfile::tempdir().unwrap();
        let explained = |dependencies: &str| {
            let manifest = dir.path().join(MANIFEST);
            std::fs::write(&manifest, format!("[dependencies]\n{dependencies}")).unwrap();
            explain_failure(anyhow!("it failed"), &manifest).to_string()
        };
        let error = explained("tokio = '1'\naxum = '0.8'");
        assert!(["has axum", "Dockerfile", "wstd-axum"].iter().all(|text| error.contains(text)), "{error}");
        assert_eq!(explained("axum = '0.8'\nwstd-axum = '0.6'"), "it failed");
    }

    #[test]
    fn the_files_of_dependencies_are_not_programs() {
        let messages = r#"
            {"reason": "compiler-artifact", "filenames": ["/t/release/deps/a.wasm", "/t/release/deps/liba.rlib"]}
            {"reason": "compiler-artifact", "filenames": ["/t/release/web.wasm", "/t/release/libweb.rlib"]}
            {"reason": "build-finished", "success": true}"#;
        assert_eq!(wasm_files(messages), [Path::new("/t/release/web.wasm")]);
    }
}
