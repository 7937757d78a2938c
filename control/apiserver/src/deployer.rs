//! Deploys an uploaded program by running `naru deploy --untrusted` as a child process.
//!
//! So a deployment has one implementation, and this process reads no upload. The child has only the rights of the user who
//! has sent it, and is the first that the kernel kills when memory is short.

use std::{
    ffi::OsStr,
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    pin::pin,
    process::{Output, Stdio},
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use naru_access::auth::LentToken;
use rustix::process::{Pid, Signal, kill_process, setpriority_process};
use serde_json::{Map, Value, json};
use tempfile::TempDir;
use tokio::{process::Command, sync::Semaphore};

use crate::images::UploadSlots;

/// The most children at once. Further deployments wait.
const MAX_CHILDREN: usize = 16;
const NICENESS: i32 = 10;
/// The time in which a child may stop its own programs.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
const KUBECONFIG: &str = "kubeconfig";
/// Shows that a directory has a `fetch` handler. A `naru.toml` would remove the settings that an earlier one has made.
const ENTRY: &str = "export { default } from './bundle.js'; // It has the handlers, such as fetch.\n";

/// The format of an uploaded program.
#[derive(Clone, Copy)]
pub enum Format {
    Wasm,
    /// One module, which exports a Worker's handlers.
    JavaScript,
    /// The file of `naru build`.
    Build,
}

#[derive(Debug, thiserror::Error)]
pub enum DeployError {
    /// `log` has the child's messages, and `status` is the HTTP status that it has chosen.
    #[error("{log}")]
    Failed { status: u16, log: String },
    #[error("cannot run the deployment: {0}")]
    Io(#[from] io::Error),
}

pub struct Deployer {
    /// The `naru` binary.
    program: PathBuf,
    /// Has the directory of each [`Job`].
    dir: PathBuf,
    /// This server, for clients on its host.
    url: String,
    /// In PEM.
    ca: String,
    /// Keeps one namespace from taking all children.
    pub(crate) slots: UploadSlots,
    children: Semaphore,
}

/// One deployment, with the private directory that has its files.
pub struct Job {
    dir: TempDir,
    format: Format,
    namespace: String,
    name: String,
}

impl Job {
    /// Where the upload belongs.
    pub fn file(&self) -> PathBuf {
        let source = self.dir.path().join(self.source());
        if matches!(self.format, Format::JavaScript) { source.join("bundle.js") } else { source }
    }

    /// The argument of `naru deploy`.
    fn source(&self) -> String {
        match self.format {
            Format::Wasm => format!("{}.wasm", self.name),
            Format::JavaScript => "upload".into(),
            Format::Build => "upload.naru".into(),
        }
    }

    /// The JSON of `naru deploy`, with its messages as `log`.
    fn report(&self, output: &Output) -> Result<Map<String, Value>, DeployError> {
        let dir = format!("{}/", self.dir.path().display());
        let log = String::from_utf8_lossy(&output.stderr).replace(&dir, "");
        let lines: Vec<_> = log.lines().map(|line| line.strip_prefix("naru: ").unwrap_or(line)).collect();
        match output.status.code() {
            Some(0) => {
                let mut report: Map<_, _> =
                    serde_json::from_slice(&output.stdout).map_err(io::Error::from)?;
                report.insert("log".into(), json!(lines));
                Ok(report)
            }
            Some(_) => {
                let status = String::from_utf8_lossy(&output.stdout).trim().parse().unwrap_or(500);
                Err(DeployError::Failed { status, log: lines.join("\n") })
            }
            None => Err(io::Error::other(format!("it has ended with {}", output.status)).into()),
        }
    }
}

impl Deployer {
    /// Removes the uploads that a killed server has left in `dir`.
    pub fn new(program: PathBuf, dir: PathBuf, url: String, ca: String) -> Self {
        let _ = fs::remove_dir_all(&dir);
        Self { program, dir, url, ca, slots: UploadSlots::default(), children: Semaphore::new(MAX_CHILDREN) }
    }

    pub(crate) fn job(&self, format: Format, namespace: &str, name: &str) -> io::Result<Job> {
        fs::create_dir_all(&self.dir)?;
        let mut builder = tempfile::Builder::new();
        let dir = builder.permissions(Permissions::from_mode(0o700)).tempdir_in(self.dir.canonicalize()?)?;
        let job = Job { dir, format, namespace: namespace.into(), name: name.into() };
        if matches!(format, Format::JavaScript) {
            let project = job.dir.path().join(job.source());
            fs::create_dir(&project)?;
            fs::write(project.join("index.js"), ENTRY)?;
        }
        Ok(job)
    }

    /// Returns when the version serves, or has failed. After `cancelled`, a rollout that has begun goes on in the cluster.
    pub(crate) async fn run(
        &self,
        job: &Job,
        token: &LentToken,
        cancelled: impl Future<Output = ()>,
    ) -> Result<Map<String, Value>, DeployError> {
        let mut cancelled = pin!(cancelled);
        let _permit = tokio::select! {
            permit = self.children.acquire() => permit,
            () = &mut cancelled => return Err(io::Error::from(io::ErrorKind::Interrupted).into()),
        };
        self.write_kubeconfig(job.dir.path(), token)?;
        let child = self.command(job).spawn()?;
        let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("it was not awaited");
        // These fail only if the child has exited, which its output tells.
        let _ = fs::write(format!("/proc/{}/oom_score_adj", pid.as_raw_nonzero()), "1000");
        let _ = setpriority_process(Some(pid), NICENESS);
        let mut output = pin!(child.wait_with_output());
        tokio::select! {
            output = &mut output => job.report(&output?),
            () = cancelled => {
                let _ = kill_process(pid, Signal::TERM);
                job.report(&tokio::time::timeout(GRACE_PERIOD, output).await.map_err(io::Error::from)??)
            }
        }
    }

    fn write_kubeconfig(&self, dir: &Path, token: &LentToken) -> io::Result<()> {
        let cluster = json!({ "server": self.url, "certificate-authority-data": BASE64.encode(&self.ca) });
        let kubeconfig = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{ "name": "naru", "cluster": cluster }],
            "users": [{ "name": "naru", "user": { "token": token.text() } }],
            "contexts": [{ "name": "naru", "context": { "cluster": "naru", "user": "naru" } }],
            "current-context": "naru",
        });
        fs::write(dir.join(KUBECONFIG), kubeconfig.to_string())
    }

    fn command(&self, job: &Job) -> Command {
        let mut command = Command::new(&self.program);
        command
            .args([
                "deploy",
                &job.source(),
                "--untrusted",
                "--output=json",
                "--print-status",
                "--kubeconfig",
                KUBECONFIG,
            ])
            .args([format!("--app={}", job.name), format!("--namespace={}", job.namespace)])
            .current_dir(job.dir.path())
            .env_clear()
            .envs(std::env::vars_os().filter(|(name, _)| is_passed_on(name)))
            // The interpreter is kept below it, and systemd does not set it.
            .envs(std::env::home_dir().map(|home| ("HOME", home)))
            .env("TMPDIR", job.dir.path())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        command
    }
}

/// Whether the child needs this variable to find Node.js, or to build the interpreter. Others may have the server's credentials.
fn is_passed_on(variable: &OsStr) -> bool {
    let name = variable.to_string_lossy().to_ascii_uppercase();
    matches!(name.as_str(), "PATH" | "XDG_CACHE_HOME" | "NODE_EXTRA_CA_CERTS" | "SSL_CERT_FILE")
        || name.starts_with("NPM_CONFIG_")
        || name.ends_with("_PROXY")
}
