//! Runs workerd as a process of this host, which needs no root. The session's pod is then only its sidecar.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    os::unix::process::ExitStatusExt as _,
    process::{ExitStatus, Stdio},
    sync::{Arc, OnceLock},
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use futures::{
    FutureExt as _,
    future::{BoxFuture, OptionFuture, Shared},
};
use http::{Request, Uri, header::AUTHORIZATION};
use http_body_util::{BodyExt as _, Full};
use naru_application::workerd::VARIABLE_PREFIX;
use naru_project::LocalWorkerd;
use rustix::process::Signal;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, BufReader},
    process::{Child, Command},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::local_port::{LocalPort, Target};
use crate::{output, signals};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time after which a replaced version is killed. Objects that it still owns then wait for its lease to expire.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// Begins workerd's message about a script that has thrown while it loaded.
const LOAD_ERROR: &str = "service application: Uncaught ";

/// The workerd of one version. Dropping it kills the process.
pub struct Workerd {
    files: Arc<LocalWorkerd>,
    /// The address for visitors.
    pub http: SocketAddr,
    /// The address for the sidecar's deliveries.
    pub control: SocketAddr,
    /// Begins each line of its log.
    label: String,
    /// Other programs reach the session's pod, too, and must not get its secrets or its data.
    token: String,
    stop: CancellationToken,
    /// The result of the task that owns the process.
    exit: OnceLock<Shared<BoxFuture<'static, Option<ExitStatus>>>>,
}

/// The session's pod, at a port of localhost.
struct Sidecar {
    port: u16,
    token: String,
}

impl Workerd {
    pub fn new(files: Arc<LocalWorkerd>, label: String) -> anyhow::Result<Self> {
        let bind = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("cannot find a port for workerd");
        let (http, control) = (bind()?, bind()?);
        let token = format!("{:032x}", rand::random::<u128>());
        Ok(Self {
            files,
            label,
            http: http.local_addr()?,
            control: control.local_addr()?,
            token,
            stop: CancellationToken::new(),
            exit: OnceLock::new(),
        })
    }

    /// The secrets from which the sidecar makes the configuration. It relays the calls from and to `members`.
    pub fn settings(&self, members: &[String]) -> BTreeMap<String, String> {
        let settings = [
            ("HTTP", self.http.to_string()),
            ("CONTROL", self.control.to_string()),
            ("ADDRESS", Ipv4Addr::LOCALHOST.to_string()),
            ("PEER_PORT", "0".into()),
            ("LOCALHOST", "true".into()),
            ("MEMBERS", members.join(",")),
            ("TOKEN", self.token.clone()),
        ];
        settings.into_iter().map(|(name, value)| (format!("{VARIABLE_PREFIX}{name}"), value)).collect()
    }

    /// Starts the process beside this `sidecar`, and waits until it responds.
    pub async fn start(&self, sidecar: Target) -> anyhow::Result<()> {
        let port = LocalPort::bind(Some(0)).await?;
        port.lead_to(sidecar);
        let sidecar = Sidecar { port: port.number(), token: self.token.clone() };
        let forwarder = AbortOnDropHandle::new(tokio::spawn(async move { match port.serve().await {} }));
        let config = self.files.import_dir().join("config.capnp");
        let text = sidecar
            .post("/config", self.files.launch.clone().into())
            .await
            .context("cannot get workerd's configuration")?;
        tokio::fs::write(&config, text)
            .await
            .with_context(|| format!("cannot write {}", config.display()))?;
        let certificates =
            std::env::vars_os().filter(|(name, _)| name == "SSL_CERT_FILE" || name == "SSL_CERT_DIR");
        let child = Command::new(&self.files.binary)
            .args(["serve", "--experimental", "--multithreaded=off", "--import-path"])
            .args([self.files.import_dir(), config])
            .env_clear()
            .envs(certificates)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .context("cannot start workerd, which needs glibc")?;
        let (stop, has_responded) = (self.stop.clone(), CancellationToken::new());
        let (is_serving, cluster) = (has_responded.clone(), self.files.has_objects.then_some(sidecar));
        let label = self.label.clone();
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            let _forwarder = forwarder;
            let status = supervise(child, &label, &stop, cluster.as_ref()).await?;
            // A terminal sends Ctrl-C to workerd, too.
            let is_wanted =
                stop.is_cancelled() || status.success() || status.signal() == Some(Signal::INT.as_raw());
            if is_serving.is_cancelled() && !is_wanted {
                eprintln!(
                    "naru: {label}workerd has exited ({status}); `naru dev` starts it again when you save a file"
                );
            }
            Some(status)
        }));
        let exit = self.exit.get_or_init(|| task.map(|status| status.ok().flatten()).boxed().shared());
        tokio::select! {
            () = self.until_it_responds() => has_responded.cancel(),
            status = exit.clone() => {
                let status = status.map(|status| format!(" ({status})")).unwrap_or_default();
                bail!("workerd did not start{status}: fix the error above")
            }
        }
        Ok(())
    }

    /// Lets the process finish. Its sidecar must still run, or its objects would wait for their lease to expire.
    pub async fn stop(&self) {
        self.stop.cancel();
        if let Some(exit) = self.exit.get() {
            exit.clone().await;
        }
    }

    /// Completes once the process owns no Durable Objects. While they move, a call of the next version can fail, or run the
    /// code of this one.
    pub fn released(&self) -> impl Future<Output = ()> + use<> {
        let exit = self.exit.get().filter(|_| self.files.has_objects).cloned();
        OptionFuture::from(exit).map(drop)
    }

    /// workerd listens before it has loaded the script, so a connection proves nothing.
    async fn until_it_responds(&self) {
        let client =
            naru_http_client::builder().build::<_, Full<Bytes>>(naru_http_client::tcp_connector(None));
        let url: Uri =
            format!("http://{}/.naru/alive", self.http).parse().expect("an address is a valid host");
        while client.get(url.clone()).await.is_err() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Sidecar {
    async fn post(&self, path: &str, body: Bytes) -> anyhow::Result<Bytes> {
        let client = naru_http_client::builder().build(naru_http_client::tcp_connector(None));
        let request =
            Request::post(format!("http://127.0.0.1:{}{path}", self.port)).header(AUTHORIZATION, &self.token);
        let response = client.request(request.body(Full::new(body))?).await?;
        ensure!(response.status().is_success(), "the sidecar has responded with {}", response.status());
        Ok(response.into_body().collect().await?.to_bytes())
    }

    /// The number of processes that can own Durable Objects.
    async fn members(&self) -> Option<usize> {
        serde_json::from_slice(&self.post("/members", Bytes::new()).await.ok()?).ok()
    }
}

/// Prints the output of the process until it has exited. After `stop`, it terminates the process.
///
/// With Durable Objects, it has a `cluster`, and would wait five seconds for load balancers after it has left that.
async fn supervise(
    mut child: Child,
    label: &str,
    stop: &CancellationToken,
    cluster: Option<&Sidecar>,
) -> Option<ExitStatus> {
    let (stdout, stderr) = (print_lines(child.stdout.take(), label), print_lines(child.stderr.take(), label));
    let pid = child.id().and_then(|pid| i32::try_from(pid).ok());
    let terminate = async {
        let members = async || cluster?.members().await;
        let before = members().await;
        let _ = pid.map(|pid| signals::send(pid, Signal::TERM));
        while members().await.zip(before).is_none_or(|(now, before)| now >= before) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let exit = async {
        let is_over = async {
            stop.cancelled().await;
            tokio::time::timeout(STOP_TIMEOUT, terminate).await
        };
        tokio::select! {
            status = child.wait() => return status.ok(),
            _ = is_over => drop(child.start_kill()),
        }
        child.wait().await.ok()
    };
    tokio::join!(exit, stdout, stderr).0
}

async fn print_lines(stream: Option<impl AsyncRead + Unpin>, label: &str) {
    let Some(stream) = stream else { return };
    let (mut lines, mut has_thrown) = (BufReader::new(stream).split(b'\n'), false);
    while let Ok(Some(line)) = lines.next_segment().await {
        let line = String::from_utf8_lossy(&line);
        has_thrown |= line.starts_with(LOAD_ERROR);
        // A script that has thrown exports nothing, which is no further error.
        let is_consequence = has_thrown
            && !line.starts_with(LOAD_ERROR)
            && line.contains(" no such ")
            && (line.contains(" export") || line.contains(" entrypoint"));
        // That address is not the session's.
        if !line.starts_with("Listening on ") && !is_consequence {
            let _ = output::say(format_args!("{label}{}", output::printable(&line, &['\t'])));
        }
    }
}
