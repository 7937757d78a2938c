//! The fixed JavaScript interpreter, which evaluates `/app/bundle.js`. Its sources are in `interpreters/javascript`.

use std::path::{Path, PathBuf};

use tokio::process::Command;

use super::{interpreter, process};

const SOURCES: &[(&str, &str)] = interpreter::embed![
    "../../../interpreters/javascript/":
    "build.mjs",
    "builder/engine.mjs",
    "builder/node-exports.mjs",
    "builder/wasm.mjs",
    "finish.mjs",
    "node-modules.txt",
    "package.json",
    "password-hashes.mjs",
    "src/application.js",
    "src/bytes.js",
    "src/compression.js",
    "src/context.js",
    "src/crypto/blocks.js",
    "src/crypto/common.js",
    "src/crypto/curves.js",
    "src/crypto/der.js",
    "src/crypto/digest.js",
    "src/crypto/host.js",
    "src/crypto/keys.js",
    "src/crypto/packages.js",
    "src/crypto/random.js",
    "src/crypto/rsa.js",
    "src/crypto/subtle.js",
    "src/crypto/symmetric.js",
    "src/files.js",
    "src/frames.js",
    "src/host-strings.js",
    "src/http.js",
    "src/lifetime.js",
    "src/main.js",
    "src/net/connection.js",
    "src/net/errors.js",
    "src/net/logins.js",
    "src/net/poller.js",
    "src/net/session-locks.js",
    "src/net/sockets.js",
    "src/net/transactions.js",
    "src/node/assert.js",
    "src/node/async-hooks.js",
    "src/node/buffer.js",
    "src/node/callback.js",
    "src/node/crypto.js",
    "src/node/crypto/arguments.js",
    "src/node/crypto/cipher.js",
    "src/node/crypto/hash.js",
    "src/node/crypto/key-formats.js",
    "src/node/crypto/key-object.js",
    "src/node/crypto/lazy-transform.js",
    "src/node/crypto/public-key.js",
    "src/node/diagnostics-channel.js",
    "src/node/errors.js",
    "src/node/events.js",
    "src/node/modules.js",
    "src/node/net.js",
    "src/node/os.js",
    "src/node/packages.js",
    "src/node/process.js",
    "src/node/stream.js",
    "src/node/timers.js",
    "src/node/tls.js",
    "src/node/util.js",
    "src/node/zlib.js",
    "src/rejections.js",
    "src/server.js",
    "src/stack-trace.js",
    "src/tasks.js",
    "src/timers.js",
    "src/unsupported.js",
    "src/upgrade.js",
    "src/web/blob.js",
    "src/web/body.js",
    "src/web/byte-stream.js",
    "src/web/caches.js",
    "src/web/clone.js",
    "src/web/console.js",
    "src/web/content-encoding.js",
    "src/web/encoding.js",
    "src/web/events.js",
    "src/web/fetch.js",
    "src/web/form-data.js",
    "src/web/globals.js",
    "src/web/headers.js",
    "src/web/intl.js",
    "src/web/locale.js",
    "src/web/pairs.js",
    "src/web/placeholders.js",
    "src/web/request.js",
    "src/web/response.js",
    "src/web/transforms.js",
    "src/web/url.js",
    "src/web/user-timing.js",
    "src/web/websocket.js",
    "wit/deps/blob-conditions.wit",
    "wit/deps/blobstore.wit",
    "wit/deps/cli.wit",
    "wit/deps/clocks.wit",
    "wit/deps/crypto.wit",
    "wit/deps/filesystem.wit",
    "wit/deps/http.wit",
    "wit/deps/incoming.wit",
    "wit/deps/io.wit",
    "wit/deps/keyvalue.wit",
    "wit/deps/net.wit",
    "wit/deps/random.wit",
    "wit/deps/rate-limit.wit",
    "wit/deps/sqlite.wit",
    "wit/deps/text.wit",
    "wit/world.wit"
];

/// The names of Node.js's modules, one on each line. The build writes a stub for each.
const NODE_MODULES: &str = include_str!("../../../interpreters/javascript/node-modules.txt");

/// A built interpreter in the user's cache.
pub struct Interpreter {
    /// The component.
    pub module: PathBuf,
    /// The directory of the build, which has the package `esbuild`.
    pub dir: PathBuf,
}

/// Builds the interpreter with Node.js and npm, unless it is in the cache.
pub async fn prepare() -> anyhow::Result<Interpreter> {
    let dir = interpreter::cached("JavaScript", SOURCES, build).await?;
    Ok(Interpreter { module: dir.join("interpreter.wasm"), dir })
}

/// Installs the packages of `dir`, and runs its `build.mjs`.
pub async fn build(dir: &Path) -> anyhow::Result<()> {
    // The binaries of esbuild and of the engine's builder are optional dependencies, which a user's settings may omit.
    let flags = ["--include=optional", "--ignore-scripts", "--no-fund", "--no-audit", "--loglevel=error"];
    process::run("npm install", Command::new("npm").arg("install").args(flags).current_dir(dir)).await?;
    process::run("node build.mjs", Command::new("node").arg("build.mjs").current_dir(dir)).await
}

/// Node.js for our own scripts. It would not start without access to the host's settings for OpenSSL, which a confined build lacks.
pub fn node() -> Command {
    let mut node = Command::new("node");
    node.env("OPENSSL_CONF", "/dev/null").env_remove("NODE_EXTRA_CA_CERTS");
    node
}

impl Interpreter {
    /// The flags with which esbuild writes a bundle that the interpreter can evaluate.
    pub fn bundle_arguments(&self) -> Vec<String> {
        // The bundle runs as the body of a function, which has no `import.meta`.
        let flags = [
            "--format=esm",
            "--target=es2024",
            "--platform=browser",
            "--keep-names",
            "--sourcemap=inline",
            "--sources-content=false",
            "--supported:import-meta=false",
            "--define:import.meta.url=\"file:///app/bundle.js\"",
        ];
        let aliases = NODE_MODULES.lines().flat_map(|name| {
            let stub = self.dir.join("node").join(name);
            ["", "node:"].map(|prefix| format!("--alias:{prefix}{name}={}", stub.display()))
        });
        flags.into_iter().map(String::from).chain(aliases).collect()
    }

    /// Moves the source map of a bundle of esbuild to a table of lines beside it, with paths relative to `project_dir`.
    /// Also rewrites the bundle if it uses `AsyncLocalStorage`.
    pub async fn finish_bundle(&self, project_dir: &Path, bundle: &Path) -> anyhow::Result<()> {
        let mut node = node();
        node.arg(self.dir.join("finish.mjs")).arg(bundle).current_dir(project_dir);
        process::run("node finish.mjs", &mut node).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files_in(dir: &Path) -> Vec<PathBuf> {
        let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
    }

    #[test]
    fn every_source_of_the_interpreter_is_embedded() {
        let package =
            std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
        let dir = Path::new(&package).join("../interpreters/javascript");
        for file in files_in(&dir) {
            assert!(SOURCES.iter().any(|(path, _)| dir.join(path) == file), "{}", file.display());
        }
    }
}
