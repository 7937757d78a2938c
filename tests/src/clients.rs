//! Clients for a test cluster, whether the test owns it or shares it.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use kube::config::Kubeconfig;
use tempfile::TempDir;

use crate::{
    CommandOutput, Kubectl, api::Api, checkout, cluster::client_config, cluster_files::ClusterFiles, finish,
    naru_command, prepared, sample, shared_cluster, tool,
};

/// An administrator's clients, pointed at the test's namespace.
///
/// [`Cluster`](crate::Cluster) and [`Namespace`](crate::Namespace) dereference to this, so a helper that takes it serves both.
pub struct Clients {
    dir: TempDir,
    pub(crate) files: ClusterFiles,
    /// `None` in a cluster of the test's own.
    namespace: Option<String>,
    is_cold: bool,
    /// The length of the log when the test began, in bytes.
    log_start: usize,
}

impl Clients {
    pub(crate) fn for_new_cluster(is_cold: bool) -> Self {
        let dir = set_up_test();
        Self { files: ClusterFiles { dir: dir.path().into() }, dir, namespace: None, is_cold, log_start: 0 }
    }

    pub(crate) fn for_shared_cluster(files: ClusterFiles, namespace: &str) -> Self {
        let mut config = Kubeconfig::read_from(files.kubeconfig()).expect("a kubeconfig");
        config.contexts[0].context.as_mut().expect("a context").namespace = Some(namespace.into());
        let log_start = files.log().len();
        let clients =
            Self { dir: set_up_test(), files, namespace: Some(namespace.into()), is_cold: false, log_start };
        fs::write(clients.kubeconfig(), serde_yaml::to_string(&config).expect("YAML"))
            .expect("the temp dir is writable");
        clients
    }

    /// The name of the test's namespace: `default` in a cluster of its own.
    pub fn namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or("default")
    }

    /// The URL path of a collection or object in the test's namespace: `url("apis/apps/v1", "deployments")`.
    pub fn url(&self, group_version: &str, resource: &str) -> String {
        format!("/{group_version}/namespaces/{}/{resource}", self.namespace())
    }

    /// The host name under `.localhost` that belongs to the application or route `name`.
    pub fn local_host(&self, name: &str) -> String {
        match &self.namespace {
            Some(namespace) => format!("{name}.{namespace}.localhost"),
            None => format!("{name}.localhost"),
        }
    }

    /// The test's own directory.
    pub fn temp_dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn kubeconfig(&self) -> PathBuf {
        if self.namespace.is_some() { self.temp_dir().join("kubeconfig") } else { self.files.kubeconfig() }
    }

    /// The standard error of the whole cluster, since the test began.
    pub fn log(&self) -> String {
        self.files.log().get(self.log_start..).unwrap_or_default().to_owned()
    }

    /// A client for direct HTTP requests to the API.
    pub async fn api(&self) -> Api {
        Api::of(self).await
    }

    /// kubectl 1.34.
    pub fn kubectl(&self) -> Kubectl {
        self.kubectl_of("1.34")
    }

    pub fn kubectl_of(&self, version: &str) -> Kubectl {
        Kubectl::new(version, &self.kubeconfig(), self.dir.path())
    }

    /// Both kubectl versions that the tests use.
    pub fn kubectls(&self) -> [Kubectl; 2] {
        Kubectl::VERSIONS.map(|version| self.kubectl_of(version))
    }

    /// Helm 4.
    pub fn helm(&self, args: &[&str]) -> CommandOutput {
        self.run_client(Command::new(tool("helm")).args(args))
    }

    /// Runs a Python or JavaScript program from `tests/clients`, depending on its name, with that language's Kubernetes
    /// client available, and the test's namespace in `NAMESPACE`.
    pub fn client_program(&self, name: &str) -> CommandOutput {
        let language = if name.ends_with(".py") { "python3" } else { "node" };
        naru_test_needs::programs(&[language]);
        let mut command = Command::new(language);
        command.arg(checkout("tests/clients").join(name)).env("NAMESPACE", self.namespace());
        match language {
            // Programs import each other; their Python bytecode must not be written to the checkout.
            "python3" => command.env("PYTHONPATH", tool("python")).env("PYTHONDONTWRITEBYTECODE", "1"),
            _ => command.env("NODE_MODULES", tool("javascript")),
        };
        self.run_client(&mut command)
    }

    fn run_client(&self, command: &mut Command) -> CommandOutput {
        finish(
            command
                .env("KUBECONFIG", self.kubeconfig())
                .env("HOME", self.dir.path())
                .env("NARU_LOG_DIR", self.files.pod_log_dir()),
        )
    }

    /// A typed client.
    pub async fn client(&self) -> kube::Client {
        kube::Client::try_from(self.client_config().await).expect("a client")
    }

    /// The configuration of an administrator's client.
    pub async fn client_config(&self) -> kube::Config {
        client_config(&self.kubeconfig()).await
    }

    /// `naru ARGS` against this cluster.
    pub fn naru(&self, args: &[&str]) -> CommandOutput {
        self.run_client(naru_command().args(args))
    }

    /// Imports built samples under the names that the manifests use: `hello` becomes `hello:v1`.
    pub fn import_samples(&self, names: &[&str]) {
        for name in names {
            self.import(&sample(name), &format!("{name}:v1"));
        }
    }

    /// An HTTP client that makes a new connection for each request.
    pub fn http(&self) -> reqwest::Client {
        reqwest::Client::builder()
            .timeout(crate::REQUEST_TIMEOUT)
            .pool_max_idle_per_host(0)
            .build()
            .expect("an HTTP client")
    }

    /// Imports an image for the whole cluster.
    ///
    /// # Panics
    /// In a shared cluster, if any test has imported other content under this name.
    pub fn import(&self, file: &Path, name: &str) {
        let import = || {
            self.restore_modules();
            self.naru(&["image", "import", &file.to_string_lossy(), "--name", name]).ok();
        };
        if self.namespace.is_some() {
            shared_cluster::import_once(&self.files, file, name, import);
        } else {
            import();
        }
    }

    /// Gives the nodes the modules that earlier tests have compiled. [`Self::import`] and a new `Namespace` do so themselves.
    pub fn restore_modules(&self) {
        if !self.is_cold {
            self.files.node_dirs().for_each(|dir| prepared::restore_modules(&dir));
        }
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.files.node_dirs().for_each(|dir| prepared::save_modules(&dir));
        if std::thread::panicking() {
            eprintln!(
                "--- log of the cluster (the test's namespace is {}):\n{}",
                self.namespace(),
                self.log()
            );
        }
    }
}

/// Returns a new directory for the test.
fn set_up_test() -> TempDir {
    // Several libraries of this process bring TLS providers. This selects the one that all clients of the test use.
    let _ = naru_trust::crypto_provider().install_default();
    tempfile::Builder::new().prefix("naru-test-").tempdir().expect("a temp dir")
}
