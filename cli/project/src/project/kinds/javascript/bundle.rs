//! Bundles the project's code with the adapter, which calls its handlers.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use tokio::process::Command;

use super::{bindings::AdapterConfig, wrangler::Wrangler};
use crate::project::{interpreter::embed, javascript_interpreter::Interpreter, output, process};

const ADAPTER: &[(&str, &str)] = embed![
    "../../../../interpreters/workers/src/":
    "assets.js",
    "blobs.js",
    "d1.js",
    "env.js",
    "handler.js",
    "host.js",
    "kv.js",
    "main.js",
    "module.js",
    "queue.js",
    "r2.js",
    "sql.js"
];

/// Packages get the same variants and modules as wrangler gives them.
const ARGUMENTS: [&str; 7] = [
    "--bundle",
    "--conditions=workerd,worker,browser",
    "--define:process.env.NODE_ENV=\"production\"",
    "--loader:.html=text",
    "--loader:.sql=text",
    "--loader:.txt=text",
    "--log-level=warning",
];

/// The directory that becomes `/app` in the image of the project in `dir`.
pub fn layer_dir(dir: &Path) -> PathBuf {
    output::build_dir(dir).join("app")
}

pub fn file(dir: &Path) -> PathBuf {
    layer_dir(dir).join("bundle.js")
}

/// Writes the [`file`] of the project in `dir`. `entry` is relative to that.
pub async fn write(
    dir: &Path,
    entry: &Path,
    config: &AdapterConfig,
    wrangler: &Wrangler,
    interpreter: &Interpreter,
) -> anyhow::Result<()> {
    let adapter = output::create_build_dir(dir)?.join("adapter");
    write_adapter(&adapter, config).with_context(|| format!("cannot write {}", adapter.display()))?;
    let mut esbuild = Command::new(interpreter.dir.join("esbuild"));
    esbuild
        .current_dir(dir)
        .args(interpreter.bundle_arguments())
        .args(ARGUMENTS)
        .args(&wrangler.bundle_arguments)
        .arg(format!("--alias:naru:application={}", dir.join(entry).display()))
        .arg(format!("--alias:cloudflare:workers={}", adapter.join("module.js").display()))
        .arg(format!("--outfile={}", file(dir).display()))
        .arg(adapter.join("main.js"));
    process::run("esbuild", &mut esbuild).await.map_err(|error| {
        anyhow::anyhow!(
            "{error:#}, and install missing packages; code that needs Node.js can run with a Dockerfile"
        )
    })?;
    interpreter.finish_bundle(dir, &file(dir)).await
}

fn write_adapter(dir: &Path, config: &AdapterConfig) -> std::io::Result<()> {
    fs::create_dir_all(dir)?;
    for (name, text) in ADAPTER {
        fs::write(dir.join(name), text)?;
    }
    fs::write(dir.join("config.json"), serde_json::to_vec(config)?)
}
