//! A project with `export default { fetch }`, which the real binary builds and deploys.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::{
    Cluster, CommandOutput, DEADLINE, checkout, finish, kubectl::tools_dir, naru_command, needs_tools, tool,
};

/// The packages that projects may import: Hono, jose, and the SDK of the Model Context Protocol with Zod.
const PACKAGES: &str = "applications/node_modules";
/// workerd, and the libraries that the probes use.
pub const LIBRARIES: &str = "probes/node_modules";

/// The variable by which all tests share one build of each interpreter.
pub fn cache_home() -> (&'static str, PathBuf) {
    ("XDG_CACHE_HOME", tools_dir().join("cache"))
}

/// Builds the interpreter unless it is in the cache. That needs npm's registry, so call this before leaving the host's network.
pub fn build_interpreter() {
    let dir = tempfile::tempdir().expect("a temp dir");
    finish(naru_command().args(["new", "shop", "--language", "js"]).current_dir(&dir)).ok();
    finish(naru_command().args(["deploy", "shop", "--dry-run"]).current_dir(&dir).envs([cache_home()])).ok();
}

/// As [`build_interpreter`], and also puts workerd's package into the cache.
pub fn fetch_workerd() {
    crate::prepared::once("workerd", |dir| {
        copy_into(&checkout("tests/projects/objects"), dir);
        // The package comes before the base image, which this port does not have.
        fs::write(dir.join("naru.toml"), "engine = 'workerd'\nbuild.base = '127.0.0.1:1/absent'")
            .expect("a file");
        let output =
            finish(naru_command().args(["deploy", "--dry-run"]).current_dir(dir).envs([cache_home()]));
        assert!(output.stderr.contains("failed to pull 127.0.0.1:1/absent"), "{}", output.stderr);
    });
}

/// A project's directory, and the cluster to which it is deployed.
pub struct JavaScriptProject {
    pub cluster: Cluster,
    pub dir: PathBuf,
}

impl JavaScriptProject {
    /// Starts a cluster, and copies `tests/projects/NAME`, if that exists. Declares the needs of the second tier.
    pub fn start(name: &str) -> Self {
        Self::start_with(name, PACKAGES)
    }

    /// As [`Self::start`], with [`LIBRARIES`] as the project's packages.
    pub fn start_with_libraries(name: &str) -> Self {
        Self::start_with(name, LIBRARIES)
    }

    fn start_with(name: &str, packages: &str) -> Self {
        naru_test_needs::programs(&["node", "npm"]);
        needs_tools(&[packages]);
        let cluster = Cluster::start();
        cluster.restore_modules();
        let dir = cluster.temp_dir().join(name);
        fs::create_dir_all(&dir).expect("a directory");
        let source = checkout("tests/projects").join(name);
        if source.exists() {
            copy_into(&source, &dir);
        }
        std::os::unix::fs::symlink(tool(packages), dir.join("node_modules")).expect("a link");
        Self { cluster, dir }
    }

    /// Writes a file of the project. Without a wrangler file, the entry is `src/index.js`.
    pub fn write(&self, path: &str, text: &str) {
        let file = self.dir.join(path);
        fs::create_dir_all(file.parent().expect("it is in the project")).expect("a directory");
        fs::write(file, text).expect("it is written");
    }

    /// Replaces the text `old`, which must be in the file.
    pub fn edit(&self, path: &str, old: &str, new: &str) {
        let text = fs::read_to_string(self.dir.join(path)).expect("the file exists");
        assert!(text.contains(old), "{path} lacks {old}");
        self.write(path, &text.replace(old, new));
    }

    /// `naru` in the project's directory. It keeps the user's home, which has the settings of npm.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = naru_command();
        command.args(args).current_dir(&self.dir).envs([cache_home()]);
        command.env("KUBECONFIG", self.cluster.kubeconfig());
        command
    }

    pub fn naru(&self, args: &[&str]) -> CommandOutput {
        finish(&mut self.command(args))
    }

    /// Runs `naru deploy` with further `flags`, which must succeed.
    pub fn deploy(&self, flags: &[&str]) -> Site {
        // A debug build compiles the interpreter slowly.
        Site::at(&self.naru(&[&["deploy", "--timeout", "8m"], flags].concat()).ok())
    }
}

/// Copies the content of the directory `source` into the directory `target`.
pub fn copy_into(source: &Path, target: &Path) {
    finish(Command::new("cp").arg("-R").arg(source.join(".")).arg(target)).ok();
}

/// A client of a deployed application.
pub struct Site {
    pub url: reqwest::Url,
    client: reqwest::Client,
}

impl Site {
    /// Like browsers and curl, the client takes `*.localhost` for this host.
    pub fn at(url: &str) -> Self {
        let url: reqwest::Url = url.trim().parse().expect("a URL");
        let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).timeout(2 * DEADLINE);
        // A gateway closes an idle connection after 30 s. A test that blocks its thread for that long would not notice.
        let client = client.pool_idle_timeout(std::time::Duration::from_secs(20));
        let client = client.resolve(url.host_str().expect("a host"), ([127, 0, 0, 1], 0).into());
        Self { client: client.build().expect("an HTTP client"), url }
    }

    pub fn request(&self, method: reqwest::Method, path: &str) -> reqwest::RequestBuilder {
        self.client.request(method, self.url.join(path).expect("a path"))
    }

    /// The body of the response to a GET request, whose status must be 200.
    pub async fn get(&self, path: &str) -> String {
        let response = self.request(reqwest::Method::GET, path).send().await.expect("a response");
        let (status, body) = (response.status(), response.text().await.expect("a body"));
        assert_eq!(status, 200, "{path}: {body}");
        body
    }
}
