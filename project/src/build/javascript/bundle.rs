//! Bundles the project's code with the adapter, which calls its handlers.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail, ensure};

use crate::{
    build::{
        interpreter::embed,
        javascript_interpreter::{self, Interpreter},
        output, process,
    },
    detect::javascript::bindings::AdapterConfig,
    manifest::{naru_toml::Engine, wrangler::Wrangler},
};

const ADAPTER: &[(&str, &str)] = embed![
    "../../../../interpreters/workers/src/":
    "assets.js",
    "blobs.js",
    "d1-connection.js",
    "d1.js",
    "env.js",
    "fetcher.js",
    "handler.js",
    "host.js",
    "hyperdrive.js",
    "kv.js",
    "listeners.js",
    "main.js",
    "module.js",
    "queue.js",
    "r2-multipart.js",
    "r2-object.js",
    "r2-options.js",
    "r2.js",
    "rate-limit.js",
    "sockets.js",
    "sql.js",
    "workerd/bucket.js",
    "workerd/capnp.js",
    "workerd/compatibility.js",
    "workerd/config.js",
    "workerd/d1-fetcher.js",
    "workerd/d1-protocol.js",
    "workerd/front.js",
    "workerd/hyperdrive.js",
    "workerd/kv-protocol.js",
    "workerd/main.js",
    "workerd/members.js",
    "workerd/pending.js",
    "workerd/queue-protocol.js",
    "workerd/r2-protocol.js",
    "workerd/sidecar.js",
    "workerd/text.js",
];

const BUNDLER: &str = include_str!("../../../../interpreters/workers/bundle.mjs");

const START_WORKERD: &str = include_str!("../../../../interpreters/workers/start-workerd.sh");
/// Begins the bundler's output if only the interpreter lacks something.
const NEEDS_WORKERD: &str = "workerd: ";
/// The file in the build's directory with the reason for which the last bundle needed workerd.
const REASON_FILE: &str = "workerd-reason";

/// Packages get the same variants and modules as wrangler gives them.
const ARGUMENTS: &[&str] =
    &["--bundle", "--conditions=workerd,worker,browser", "--define:process.env.NODE_ENV=\"production\""];

const WORKERD_ARGUMENTS: &[&str] = &[
    "--format=esm",
    "--target=es2024",
    "--platform=browser",
    "--keep-names",
    "--define:import.meta.url=\"file:///app/bundle.js\"",
];

/// Bundles the project in `dir` for either engine.
pub struct Bundler<'a> {
    dir: &'a Path,
    /// Relative to `dir`.
    entry: &'a Path,
    config: &'a AdapterConfig,
    wrangler: &'a Wrangler,
    interpreter: &'a Interpreter,
    /// The directory with the adapter's modules.
    adapter: PathBuf,
}

/// The directory that becomes `/app` in the image of the project in `dir`.
pub fn layer_dir(dir: &Path) -> PathBuf {
    output::build_dir(dir).join("app")
}

pub fn file(dir: &Path) -> PathBuf {
    layer_dir(dir).join("bundle.js")
}

/// The directory that becomes `/app` in workerd's image.
pub fn workerd_dir(dir: &Path) -> PathBuf {
    output::build_dir(dir).join("workerd")
}

/// Why the last bundle of the project in `dir` needed workerd, if no manifest has said so.
pub fn workerd_reason(dir: &Path) -> Option<String> {
    fs::read_to_string(output::build_dir(dir).join(REASON_FILE)).ok()
}

impl<'a> Bundler<'a> {
    /// Removes the last result. After a failure, that must not pass for one with this `config`.
    pub fn new(
        dir: &'a Path,
        entry: &'a Path,
        config: &'a AdapterConfig,
        wrangler: &'a Wrangler,
        interpreter: &'a Interpreter,
    ) -> anyhow::Result<Self> {
        let build_dir = output::create_build_dir(dir)?;
        let adapter = build_dir.join("adapter");
        let _ = (fs::remove_file(file(dir)), fs::remove_file(build_dir.join(REASON_FILE)));
        let _ = fs::remove_dir_all(workerd_dir(dir));
        // Otherwise a project's `"type": "commonjs"`, which `npm init` writes, would apply to the adapter.
        write_adapter(&adapter, config, &[("package.json", "{}"), ("bundle.mjs", BUNDLER)])?;
        Ok(Self { dir, entry, config, wrangler, interpreter, adapter })
    }

    /// Writes the project's [`file`]. If the interpreter lacks something, returns a clause that can follow "because" instead.
    pub async fn for_interpreter(&self) -> anyhow::Result<Option<String>> {
        let aliases = [("cloudflare:sockets", "sockets.js"), ("cloudflare:workers", "module.js")]
            .map(|(name, module)| format!("--alias:{name}={}", self.adapter.join(module).display()));
        let flags = [self.interpreter.bundle_arguments(), aliases.into(), self.project_arguments()].concat();
        let need = self.run(Engine::Interpreter, &flags, "main.js", &file(self.dir)).await?;
        if need.is_none() {
            self.interpreter.finish_bundle(self.dir, &file(self.dir)).await?;
        }
        Ok(need)
    }

    /// Fills the project's [`workerd_dir`], and makes its [`file`] the sidecar's. `reason` is for [`workerd_reason`].
    pub async fn for_workerd(&self, reason: Option<&str>) -> anyhow::Result<()> {
        let (dir, sidecar) = (workerd_dir(self.dir), file(self.dir));
        let _ = fs::remove_file(&sidecar);
        write_adapter(&dir.join("naru"), self.config, &[("start-workerd.sh", START_WORKERD)])?;
        let flags: Vec<_> =
            WORKERD_ARGUMENTS.iter().map(ToString::to_string).chain(self.project_arguments()).collect();
        self.run(Engine::Workerd, &flags, "workerd/main.js", &dir.join("bundle.js")).await?;
        if let Some(reason) = reason {
            let path = output::build_dir(self.dir).join(REASON_FILE);
            fs::write(&path, reason).with_context(|| format!("cannot write {}", path.display()))?;
        }
        self.run(Engine::Interpreter, &self.interpreter.bundle_arguments(), "workerd/sidecar.js", &sidecar)
            .await?;
        self.interpreter.finish_bundle(self.dir, &sidecar).await
    }

    fn project_arguments(&self) -> Vec<String> {
        let entry = format!("--alias:naru:application={}", self.dir.join(self.entry).display());
        self.wrangler.bundle_arguments.iter().cloned().chain([entry]).collect()
    }

    /// Bundles the adapter's module `main`. Returns the reason if that needs workerd.
    async fn run(
        &self,
        engine: Engine,
        flags: &[String],
        main: &str,
        to: &Path,
    ) -> anyhow::Result<Option<String>> {
        let mut esbuild = javascript_interpreter::node();
        esbuild
            .current_dir(self.dir)
            .arg(self.adapter.join("bundle.mjs"))
            .arg(&self.interpreter.dir)
            .arg(engine.name())
            .arg(serde_json::to_string(&self.wrangler.rules)?)
            .args(ARGUMENTS)
            .args(flags)
            .arg(format!("--outfile={}", to.display()))
            .arg(self.adapter.join(main));
        let output = process::output("esbuild", &mut esbuild).await?;
        match output.trim() {
            "" => Ok(None),
            text if let Some(reason) = text.strip_prefix(NEEDS_WORKERD) => Ok(Some(reason.into())),
            failure => bail!("{failure}"),
        }
    }
}

/// The last bundle of the project in `dir`.
pub fn code(dir: &Path) -> anyhow::Result<String> {
    read(&file(dir))
}

/// The application's bundle, if [`code`] is the sidecar's.
pub fn workerd_code(dir: &Path) -> anyhow::Result<String> {
    read(&workerd_dir(dir).join("bundle.js"))
}

fn read(path: &Path) -> anyhow::Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

/// Fails if the last bundle of the project in `dir` was made with another `config`, or for another engine.
pub fn check_is_current(dir: &Path, config: &AdapterConfig, is_workerd: bool) -> anyhow::Result<()> {
    let written = fs::read(output::build_dir(dir).join("adapter/config.json")).unwrap_or_default();
    ensure!(
        written == serde_json::to_vec(config)? && workerd_dir(dir).is_dir() == is_workerd,
        "the last build was for another environment or engine, or other bindings: build the project again, as `naru deploy` does \
         without --no-build"
    );
    Ok(())
}

/// Writes the adapter's modules, its `config`, and the files `others`.
fn write_adapter(dir: &Path, config: &AdapterConfig, others: &[(&str, &str)]) -> anyhow::Result<()> {
    let write = || {
        fs::create_dir_all(dir.join("workerd"))?;
        for (name, text) in ADAPTER.iter().chain(others) {
            fs::write(dir.join(name), text)?;
        }
        fs::write(dir.join("config.json"), serde_json::to_vec(config)?)
    };
    write().with_context(|| format!("cannot write {}", dir.display()))
}
