//! Runs the probes of one run of a container, each on its own timer, until the container exits.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Container, HTTPGetAction, Probe},
    apimachinery::pkg::util::intstr::IntOrString,
};

use super::{
    counter::{Counter, Outcome, Timing},
    grpc,
    http_client::{HttpTarget, connect},
    slots::{MIN_SLOT_TIME, ProbeSlots},
};
use crate::{
    identity::PodIdentity,
    pod::{ProbeKind, ProbeStats, Role},
    runtime::Runtime,
    services::join_host_port,
    status::{EventKind, Events},
};

pub const USER_AGENT: &str = "kube-probe/1.37";
/// The maximum size of the probe output included in an event, in bytes.
const OUTPUT_LIMIT: usize = 1024;
/// The age of a container up to which a TCP probe of its start waits for it to listen, instead of costing it a whole period.
const LISTEN_WAIT: Duration = Duration::from_secs(2);
const LISTEN_POLL: Duration = Duration::from_millis(10);
const DELAYED: &str = "A probe waited for longer than its period, because the namespace has too many probes in flight on \
                       this node. Raise periodSeconds, or lower timeoutSeconds.";

/// Runs one probe for one run of a container.
pub struct Prober {
    pub pod: PodIdentity,
    pub pod_ip: String,
    pub container: Container,
    pub role: Role,
    pub container_id: String,
    pub started_at: Timestamp,
    pub kind: ProbeKind,
    /// The last reported result, if the container was already running when the agent started.
    pub known: Option<bool>,
    pub stats: Arc<ProbeStats>,
    /// The slots of the pod's namespace.
    pub slots: Arc<ProbeSlots>,
    pub runtime: Arc<dyn Runtime>,
    pub events: Events,
}

/// The outcome of one attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeResult {
    Success,
    /// A success with a warning for the event.
    Warning(String),
    Failure(String),
    /// The probe itself could not be carried out.
    Error(String),
}

impl ProbeResult {
    fn is_success(&self) -> bool {
        matches!(self, Self::Success | Self::Warning(_))
    }

    /// The outcome for an HTTP status and the beginning of the body.
    fn of_http(code: u16, body: &str) -> Self {
        match code {
            200..300 => Self::Success,
            300..400 => Self::Warning(format!("Probe terminated redirects, Response body: {body}")),
            _ => Self::Failure(format!("HTTP probe failed with statuscode: {code}")),
        }
    }
}

impl Prober {
    /// Probes until dropped, and calls `report` for every change of the result.
    pub async fn run(&self, report: &(impl Fn(&str, ProbeKind, bool) + Sync)) {
        let Some(probe) = self.kind.of(&self.container).cloned() else { return };
        let timing = Timing::of(&probe);
        let mut counter = Counter::new(self.kind, timing);
        if let Some(known) = self.known {
            counter = counter.continuing(known);
        }
        tokio::time::sleep(self.first_delay(timing)).await;
        let mut ticks = tokio::time::interval(timing.period);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let due = Instant::now();
            let _slot = self.slots.take(&probe).await;
            let started = Instant::now();
            if started.duration_since(due) >= timing.period {
                // The overdue tick would repeat the attempt at once, and reach a threshold too early.
                ticks.reset();
                self.events.pod(&self.pod, EventKind::Warning, "ProbeDelayed", DELAYED);
            }
            let result = self.attempt(&probe, timing).await;
            self.count(&result, started.elapsed());
            self.report_result(&result);
            // An attempt that could not be made does not count.
            if !matches!(result, ProbeResult::Error(_))
                && let Outcome::Changed(success) = counter.record(result.is_success())
            {
                report(&self.container_id, self.kind, success);
                if self.kind == ProbeKind::Startup || (self.kind == ProbeKind::Liveness && !success) {
                    return; // The container has passed its startup probe, or is about to be killed.
                }
            }
            tokio::time::sleep_until((started + MIN_SLOT_TIME).into()).await;
        }
    }

    /// The remaining initial delay. It counts from the container's start, even if the agent started later.
    fn first_delay(&self, timing: Timing) -> Duration {
        timing.initial_delay.saturating_sub(self.age())
    }

    fn age(&self) -> Duration {
        Timestamp::now().duration_since(self.started_at).try_into().unwrap_or(Duration::ZERO)
    }

    async fn attempt(&self, probe: &Probe, timing: Timing) -> ProbeResult {
        if let Some(action) = &probe.http_get {
            self.http(action, timing.timeout).await
        } else if let Some(action) = &probe.tcp_socket {
            match port_of(&action.port, &self.container) {
                Err(reason) => ProbeResult::Error(reason),
                Ok(port) if action.host.is_none() && self.kind != ProbeKind::Liveness => {
                    let wait = LISTEN_WAIT.saturating_sub(self.age()).min(timing.timeout).min(timing.period);
                    tcp_within(wait, &self.pod_ip, port, timing.timeout).await
                }
                Ok(port) => tcp(action.host.as_deref().unwrap_or(&self.pod_ip), port, timing.timeout).await,
            }
        } else if let Some(action) = &probe.exec {
            self.exec(action.command.clone().unwrap_or_default(), timing.timeout).await
        } else if let Some(action) = &probe.grpc {
            let address = join_host_port(&self.pod_ip, action.port);
            let service = action.service.as_deref().unwrap_or_default();
            match grpc::check(&address, service, timing.timeout).await {
                Ok(()) => ProbeResult::Success,
                Err(reason) => ProbeResult::Failure(reason),
            }
        } else {
            ProbeResult::Error("missing probe handler".into())
        }
    }

    async fn http(&self, action: &HTTPGetAction, timeout: Duration) -> ProbeResult {
        let target = match http_target(action, &self.container, &self.pod_ip) {
            Ok(target) => target,
            Err(reason) => return ProbeResult::Error(reason),
        };
        match target.get(timeout, USER_AGENT).await {
            Ok((code, body)) => ProbeResult::of_http(code, &body),
            Err(reason) => ProbeResult::Failure(reason),
        }
    }

    async fn exec(&self, command: Vec<String>, timeout: Duration) -> ProbeResult {
        match self.runtime.exec(&self.container_id, command, timeout.as_secs() as i64).await {
            Ok(response) if response.exit_code == 0 => ProbeResult::Success,
            Ok(response) => {
                let output = [response.stdout, response.stderr].concat();
                ProbeResult::Failure(String::from_utf8_lossy(&output).into_owned())
            }
            Err(error) if error.code == tonic::Code::DeadlineExceeded => {
                ProbeResult::Failure(format!("command timed out after {}s", timeout.as_secs()))
            }
            Err(error) => ProbeResult::Error(error.message),
        }
    }

    fn count(&self, result: &ProbeResult, duration: Duration) {
        let counter = match result {
            ProbeResult::Success | ProbeResult::Warning(_) => &self.stats.successful,
            ProbeResult::Failure(_) => &self.stats.failed,
            ProbeResult::Error(_) => &self.stats.unknown,
        };
        counter.inc();
        self.stats.seconds.observe(duration.as_secs_f64());
    }

    fn report_result(&self, result: &ProbeResult) {
        let title = self.kind.title();
        let (reason, message) = match result {
            ProbeResult::Success => return,
            ProbeResult::Warning(doubt) => {
                ("ProbeWarning", format!("{title} probe warning: {}", shortened(doubt)))
            }
            ProbeResult::Failure(why) => ("Unhealthy", format!("{title} probe failed: {}", shortened(why))),
            ProbeResult::Error(why) => (
                "Unhealthy",
                format!("{title} probe errored and resulted in unknown state: {}", shortened(why)),
            ),
        };
        let target = (self.container.name.as_str(), self.role);
        self.events.container(&self.pod, target, EventKind::Warning, reason, message);
    }
}

async fn tcp(host: &str, port: u16, timeout: Duration) -> ProbeResult {
    match tokio::time::timeout(timeout, connect(host, port)).await {
        Ok(Ok(_)) => ProbeResult::Success,
        Ok(Err(reason)) => ProbeResult::Failure(reason),
        Err(_) => {
            let address = join_host_port(host, port.into());
            ProbeResult::Failure(format!("dial tcp {address}: i/o timeout"))
        }
    }
}

/// As [`tcp`], but repeats a failed attempt until `wait` has passed.
async fn tcp_within(wait: Duration, host: &str, port: u16, timeout: Duration) -> ProbeResult {
    let end = Instant::now() + wait;
    loop {
        let result = tcp(host, port, timeout).await;
        if result.is_success() || Instant::now() + LISTEN_POLL >= end {
            return result;
        }
        tokio::time::sleep(LISTEN_POLL).await;
    }
}

fn shortened(text: &str) -> &str {
    let mut end = text.len().min(OUTPUT_LIMIT);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

/// The target of an `httpGet` of a probe or hook.
pub fn http_target(
    action: &HTTPGetAction,
    container: &Container,
    pod_ip: &str,
) -> Result<HttpTarget, String> {
    let path = action.path.clone().unwrap_or_default();
    let headers = action.http_headers.iter().flatten();
    Ok(HttpTarget {
        is_https: action.scheme.as_deref().is_some_and(|scheme| scheme.eq_ignore_ascii_case("https")),
        host: action.host.clone().filter(|host| !host.is_empty()).unwrap_or_else(|| pod_ip.into()),
        port: port_of(&action.port, container)?,
        path: if path.starts_with('/') { path } else { format!("/{path}") },
        headers: headers.map(|header| (header.name.clone(), header.value.clone())).collect(),
    })
}

/// Resolves a port number or a named container port.
pub fn port_of(port: &IntOrString, container: &Container) -> Result<u16, String> {
    let number = match port {
        IntOrString::Int(number) => Some(*number),
        IntOrString::String(name) => {
            let named = container.ports.iter().flatten().find(|port| port.name.as_deref() == Some(name));
            named.map(|port| port.container_port).or_else(|| name.parse().ok())
        }
    };
    number
        .and_then(|number| u16::try_from(number).ok())
        .filter(|number| *number > 0)
        .ok_or_else(|| format!("couldn't find port: {port:?} in container {}", container.name))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::{super::slots::NETWORK_SLOTS, *};
    use crate::fakes::{FakeCluster, FakeRuntime};

    #[test]
    fn a_probe_can_use_a_named_container_port() {
        let container: Container = serde_json::from_value(json!({
            "name": "web", "ports": [{ "name": "http", "containerPort": 8080 }],
            "readinessProbe": { "httpGet": { "path": "healthz", "port": "http", "httpHeaders": [{ "name": "X", "value": "y" }] } }
        }))
        .unwrap();
        let action = container.readiness_probe.as_ref().unwrap().http_get.as_ref().unwrap();
        let target = http_target(action, &container, "127.5.0.2").unwrap();
        assert_eq!(target.url(), "http://127.5.0.2:8080/healthz");
        assert_eq!(target.headers, [("X".to_owned(), "y".to_owned())]);
        assert!(port_of(&IntOrString::String("grpc".into()), &container).is_err());
        assert_eq!(port_of(&IntOrString::String("9090".into()), &container), Ok(9090));
    }

    fn target(port: u16, path: &str) -> HttpTarget {
        HttpTarget { is_https: false, host: "127.0.0.1".into(), port, path: path.into(), headers: vec![] }
    }

    /// Starts a test server: `/ok` succeeds, `/moved` redirects to `/gone`, `/away` to another host, and `/round` to
    /// itself.
    async fn redirects() -> u16 {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = [0; 1024];
                let count = stream.read(&mut request).await.unwrap_or_default();
                let request = String::from_utf8_lossy(&request[..count]).into_owned();
                let result = match request.split(' ').nth(1) {
                    Some("/ok") => "200 OK\r\n",
                    Some("/found") => "302 Found\r\nlocation: /ok\r\n",
                    Some("/moved") => "302 Found\r\nlocation: /gone\r\n",
                    Some("/away") => "302 Found\r\nlocation: http://login.example.com/\r\n",
                    Some("/round") => "302 Found\r\nlocation: /round\r\n",
                    _ => "404 Not Found\r\n",
                };
                let result = format!("HTTP/1.1 {result}content-length: 2\r\n\r\nhi");
                let _ = stream.write_all(result.as_bytes()).await;
            }
        });
        port
    }

    #[tokio::test]
    async fn redirects_are_followed_on_the_same_host_only() {
        let port = redirects().await;
        let probe = async |path: &str| match target(port, path).get(Duration::from_secs(5), USER_AGENT).await
        {
            Ok((code, body)) => ProbeResult::of_http(code, &body),
            Err(why) => ProbeResult::Failure(why),
        };
        assert_eq!([probe("/ok").await, probe("/found").await], [ProbeResult::Success, ProbeResult::Success]);
        assert_eq!(
            probe("/moved").await,
            ProbeResult::Failure("HTTP probe failed with statuscode: 404".into())
        );
        let away = "Probe terminated redirects, Response body: hi";
        assert_eq!(probe("/away").await, ProbeResult::Warning(away.into()));
        let round = format!("Get \"http://127.0.0.1:{port}/round\": stopped after 10 redirects");
        assert_eq!(probe("/round").await, ProbeResult::Failure(round));
    }

    #[tokio::test]
    async fn probes_that_hang_hold_only_the_slots_of_their_namespace() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let supervisor = naru_tasks::Supervisor::default();
        let events = Events::start(Arc::new(FakeCluster::default()), "amber", &supervisor);
        let start = |namespace: &str, count: usize| {
            let probe = json!({ "httpGet": { "path": namespace, "port": port }, "timeoutSeconds": 3600 });
            let container: Container =
                serde_json::from_value(json!({ "name": "web", "readinessProbe": probe })).unwrap();
            let slots = Arc::new(ProbeSlots::default());
            for _ in 0..count {
                let prober = Prober {
                    pod: PodIdentity { namespace: namespace.into(), name: "p".into(), uid: "u".into() },
                    pod_ip: "127.0.0.1".into(),
                    container: container.clone(),
                    role: Role::Main,
                    container_id: "c".into(),
                    started_at: Timestamp::now(),
                    kind: ProbeKind::Readiness,
                    known: None,
                    stats: Arc::new(ProbeStats::new("web", ProbeKind::Readiness)),
                    slots: slots.clone(),
                    runtime: Arc::new(FakeRuntime::default()),
                    events: events.clone(),
                };
                let report = |_: &str, _: ProbeKind, _: bool| ();
                tokio::spawn(async move { prober.run(&report).await });
            }
        };
        // The connections stay open, and get no response.
        let mut open = Vec::new();
        for (namespace, probes, expected) in [("a", NETWORK_SLOTS + 50, NETWORK_SLOTS), ("b", 1, 1)] {
            start(namespace, probes);
            for _ in 0..expected {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = [0; 6];
                stream.read_exact(&mut request).await.unwrap();
                assert_eq!(String::from_utf8_lossy(&request), format!("GET /{namespace}"));
                open.push(stream);
            }
        }
    }

    #[tokio::test]
    async fn a_probe_of_a_starting_container_waits_for_its_port() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let (port, minute) = (socket.local_addr().unwrap().port(), Duration::from_mins(1));
        assert!(!tcp_within(3 * LISTEN_POLL, "127.0.0.1", port, minute).await.is_success());
        let listen = async {
            tokio::time::sleep(3 * LISTEN_POLL).await;
            socket.listen(1).unwrap()
        };
        let (result, _listener) = tokio::join!(tcp_within(minute, "127.0.0.1", port, minute), listen);
        assert_eq!(result, ProbeResult::Success);
    }

    #[tokio::test]
    async fn a_probe_of_a_closed_port_has_the_error_message_of_go() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        assert_eq!(tcp("127.0.0.1", port, Duration::from_secs(5)).await, ProbeResult::Success);
        drop(listener);
        let expected = format!("dial tcp 127.0.0.1:{port}: connect: connection refused");
        assert_eq!(tcp("127.0.0.1", port, Duration::from_secs(5)).await, ProbeResult::Failure(expected));
        let target = target(port, "/x");
        let error = target.get(Duration::from_secs(5), USER_AGENT).await.unwrap_err();
        assert!(
            error.starts_with("Get \"http://127.0.0.1:") && error.ends_with("connect: connection refused"),
            "{error}"
        );
    }
}
