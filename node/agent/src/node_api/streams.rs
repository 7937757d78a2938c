//! The node API's connections that become streams: `/portForward`, `/exec`, `/attach`.

use std::error::Error;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use http::{Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Empty};
use hyper::{body::Incoming, client::conn::http1, upgrade::OnUpgrade};
use hyper_util::rt::TokioIo;
use naru_protocol::dataplane::{AttachStart, ExecStart, stream_request};
use naru_streaming::{Options, Program, Upgrade, UpgradeError};
use tokio::net::TcpStream;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tonic::Status;

use super::Body;
use crate::{pod::Workers, runtime::Runtime};

/// A request to upgrade a connection.
pub struct Call<'a> {
    pub workers: &'a Workers,
    pub runtime: &'a dyn Runtime,
    pub request: &'a Request<Incoming>,
    /// Closes the upgraded connection.
    pub shutdown: CancellationToken,
}

/// Converts an upgrade or its rejection into a response of the node API.
pub fn into_response(response: Result<Response<String>, UpgradeError>) -> Response<Body> {
    response.unwrap_or_else(Response::from).map(BodyExt::boxed_unsync)
}

/// `/portForward/NAMESPACE/POD?port=N…`
pub async fn port_forward(
    call: Call<'_>,
    (namespace, pod): (&str, &str),
) -> Result<Response<String>, UpgradeError> {
    let Call { workers, runtime, request, shutdown } = call;
    let report = workers.find(namespace, pod).ok_or_else(|| no_pod(pod))?;
    let sandbox = report.observed.ready_sandbox();
    let sandbox = sandbox.ok_or_else(|| bad_request(format!("pod {pod:?} does not run\n")))?;
    let ports: Result<Vec<_>, _> = query(request)
        .into_iter()
        .filter(|(name, _)| name == "port" || name == "ports")
        .flat_map(|(_, ports)| ports.split(',').map(str::to_owned).collect::<Vec<_>>())
        .map(|port| port.parse::<u16>().ok().filter(|port| *port != 0).map(i32::from).ok_or(port))
        .collect();
    let ports = ports.map_err(|port| bad_request(format!("unable to parse {port:?} as a port\n")))?;
    let url = runtime.port_forward(&sandbox.id, ports).await.map_err(Status::from)?;
    let relayed = relay(request, &url, shutdown).await;
    relayed.map_err(|error| {
        let text = format!("the container runtime cannot forward ports: {error}\n");
        UpgradeError::new(StatusCode::BAD_GATEWAY, text)
    })
}

/// Forwards an upgrade request to `url`, then relays data in both directions.
async fn relay(
    request: &Request<Incoming>,
    url: &str,
    shutdown: CancellationToken,
) -> Result<Response<String>, Box<dyn Error + Send + Sync>> {
    let url: Uri = url.parse()?;
    let address = url.authority().ok_or("its URL has no address")?;
    let stream = TcpStream::connect(address.as_str()).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let connection = AbortOnDropHandle::new(tokio::spawn(connection.with_upgrades()));

    let mut onward = Request::new(Empty::<Bytes>::new());
    *onward.method_mut() = request.method().clone();
    *onward.uri_mut() = url.path().parse()?;
    *onward.headers_mut() = request.headers().clone();
    let mut response = sender.send_request(onward).await?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let client = request.extensions().get::<OnUpgrade>().cloned().ok_or("HTTP/1.1 is wanted for this")?;
        let runtime = hyper::upgrade::on(&mut response);
        tokio::spawn(shutdown.run_until_cancelled_owned(async move {
            let Ok((client, runtime)) = tokio::try_join!(client, runtime) else { return };
            drop(connection); // Its task had to complete the upgrade.
            let (mut client, mut runtime) = (TokioIo::new(client), TokioIo::new(runtime));
            // Either side may disconnect; the other one notices.
            let _ = tokio::io::copy_bidirectional(&mut client, &mut runtime).await;
        }));
    }
    let (head, body) = response.into_parts();
    let body = body.collect().await?.to_bytes();
    Ok(Response::from_parts(head, String::from_utf8_lossy(&body).into_owned()))
}

/// `/exec/NAMESPACE/POD/CONTAINER?command=…&input=1&output=1&error=1&tty=1`, and `/attach` without a command.
pub async fn remote_command(
    call: Call<'_>,
    action: &str,
    (namespace, pod, container): (&str, &str, &str),
) -> Result<Response<String>, UpgradeError> {
    let Call { workers, runtime, request, shutdown } = call;
    let report = workers.find(namespace, pod).ok_or_else(|| no_pod(pod))?;
    let running = report.observed.latest(container).filter(|record| record.is_running());
    let container_id = running
        .map(|record| record.id.clone())
        .ok_or_else(|| bad_request(format!("container not found ({container:?}): it does not run\n")))?;
    let query = query(request);
    let flag =
        |name: &str| query.iter().any(|(key, value)| key == name && matches!(value.as_str(), "1" | "true"));
    let tty = flag("tty");
    // A terminal has one output.
    let options =
        Options { stdin: flag("input"), stdout: flag("output"), stderr: flag("error") && !tty, tty };
    if !(options.stdin || options.stdout || options.stderr) {
        return Err(bad_request("you must specify at least 1 of stdin, stdout, stderr\n"));
    }
    let command: Vec<String> =
        query.into_iter().filter(|(name, _)| name == "command").map(|(_, argument)| argument).collect();
    let stdin = options.stdin;
    let start = match action {
        "exec" if command.is_empty() => return Err(bad_request("you must specify a command to run\n")),
        "exec" => stream_request::Request::Exec(ExecStart {
            container_id,
            command,
            stdin,
            terminal: tty,
            kill_on_disconnect: false,
        }),
        _ => stream_request::Request::Attach(AttachStart { container_id, stdin }),
    };
    let upgrade = Upgrade::for_program(request)?;
    let open = |requests| async move {
        let responses = runtime.stream(requests).await?;
        Ok::<_, Status>(responses.map_err(Status::from).boxed())
    };
    let program = Program::start(start, open).await?;
    Ok(upgrade.run(options, program, shutdown))
}

fn no_pod(pod: &str) -> UpgradeError {
    UpgradeError::new(StatusCode::NOT_FOUND, format!("pod {pod:?} does not exist\n"))
}

fn bad_request(message: impl Into<String>) -> UpgradeError {
    UpgradeError::new(StatusCode::BAD_REQUEST, message)
}

/// The decoded query parameters.
pub fn query(request: &Request<Incoming>) -> Vec<(String, String)> {
    let query = request.uri().query().unwrap_or_default();
    let pairs = form_urlencoded::parse(query.as_bytes());
    pairs.map(|(name, value)| (name.into_owned(), value.into_owned())).collect()
}
