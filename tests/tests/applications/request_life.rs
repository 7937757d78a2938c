//! A request's life is the same for every kind of guest, and on every path to it.
//!
//! The guests are `service02`, `service03` and those in `tests/projects/request-life`. They have these routes:
//! - `/forward/AUTHORITY/PATH` passes on another server's response. `/impatient/…` does so with short timeouts.
//! - `/quiet/…` sends one chunk, and logs when its client has left.
//! - `/wait/AUTHORITY/PATH` logs when its client has left, only then responds, and calls the server in the background.

use std::time::Duration;

use futures::{FutureExt as _, future::join_all};
use naru_tests::{
    DEADLINE,
    api::Api,
    eventually, external_service, finish, guest, is_soak,
    javascript::{JavaScriptProject, Site},
    needs_tools, tool,
};
use reqwest::{Method, Response};
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
};

#[derive(Clone, Copy)]
struct Kind {
    name: &'static str,
    /// Whether it forwards a body while that arrives. `urllib` reads all of it first.
    forwards_streams: bool,
    /// Whether its API can tell it of a client that leaves before the response.
    has_signal: bool,
}

const KINDS: [Kind; 5] = [
    Kind { name: "service02", forwards_streams: true, has_signal: false },
    Kind { name: "service03", forwards_streams: true, has_signal: false },
    Kind { name: "javascript", forwards_streams: true, has_signal: true },
    Kind { name: "asgi", forwards_streams: false, has_signal: true },
    Kind { name: "wsgi", forwards_streams: false, has_signal: false },
];
const PATHS: [&str; 3] = ["gateway", "service", "guest"];
/// The application through which the path `guest` leads.
const FRONT: &str = "front";
const STREAM_START: &[u8] = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n4\r\nopen\r\n";

/// One kind of guest on one path.
struct Row<'a> {
    kind: Kind,
    /// Also the name of the Service of `upstream`.
    name: String,
    site: Site,
    /// Precedes the guest's routes.
    prefix: String,
    upstream: TcpListener,
    api: &'a Api,
}

#[tokio::test]
async fn a_request_has_the_same_life_in_every_language_and_on_every_path() {
    naru_test_needs::programs(&["python3"]);
    needs_tools(&["wheels"]);
    let project = JavaScriptProject::start("request-life");
    let front = deploy(&project, FRONT, "service03");
    let urls = std::thread::scope(|scope| {
        let project = &project;
        let deployments = KINDS.map(|kind| scope.spawn(move || deploy(project, kind.name, kind.name)));
        deployments.map(|deployment| deployment.join().unwrap())
    });
    let (api, kubectl) = (Api::of(&project.cluster).await, project.cluster.kubectl());
    let (mut rows, mut services) = (Vec::new(), String::new());
    for (kind, url) in KINDS.into_iter().zip(urls) {
        // The application's own Service has port 80, which needs root.
        let flags = ["--port=8080", "--target-port=8080", "-o=jsonpath=http://{.spec.clusterIP}:8080"];
        let expose = ["expose", "service", kind.name, &format!("--name={}-direct", kind.name)];
        let service = kubectl.run(&[&expose[..], &flags].concat()).ok();
        let entrances = [
            (url, String::new()),
            (service, String::new()),
            (front.clone(), format!("/forward/{}", kind.name)),
        ];
        for (path, (url, prefix)) in PATHS.into_iter().zip(entrances) {
            let (name, upstream) =
                (format!("{}-{path}", kind.name), TcpListener::bind("127.0.0.1:0").await.unwrap());
            services += &external_service(&name, 80, upstream.local_addr().unwrap());
            rows.push(Row { kind, name, site: Site::at(&url), prefix, upstream, api: &api });
        }
    }
    kubectl.apply(&services);

    join_all(rows.iter().map(Row::check)).await;
    for row in &rows {
        // Together, the loops would need more instances than a container has.
        row.loop_ends().await;
        let log = Value::from(row.telemetry("log").await).to_string();
        assert!(!log.contains("s after its client"), "{}: work has ended only by force: {log}", row.name);
    }
}

/// Returns the application's URL.
fn deploy(project: &JavaScriptProject, name: &str, source: &str) -> String {
    let dir = project.dir.join(source);
    let mut command = project.command(&["deploy", "--timeout", "8m", "--name", name]);
    command.arg(if dir.exists() { dir } else { guest(source) });
    finish(command.env("PIP_NO_INDEX", "1").env("PIP_FIND_LINKS", tool("wheels"))).ok()
}

impl Row<'_> {
    async fn check(&self) {
        self.wait_for_services().await;
        let mut quiet = self.open("quiet").await;
        for has_headers in [false, true] {
            self.call_ends_with_its_client(has_headers).await;
            self.stalled_call_times_out(has_headers).await;
        }
        if self.kind.has_signal {
            self.background_work_outlives_its_client().await;
        }
        if is_soak() {
            // Longer than an idle instance lives, and than the grace period.
            tokio::time::sleep(Duration::from_secs(35)).await;
        }
        assert!(quiet.chunk().now_or_never().is_none(), "{}: the quiet stream has ended", self.name);
        drop(quiet);
        self.logged("left", "quiet").await;
        self.stream_is_no_error_and_no_latency().await;
    }

    async fn wait_for_services(&self) {
        let reached = eventually(&self.name, async || self.send("forward").await?.error_for_status());
        tokio::join!(reached, self.respond_upstream());
    }

    async fn call_ends_with_its_client(&self, has_headers: bool) {
        let upstream = if has_headers && self.kind.forwards_streams {
            tokio::join!(self.open("forward"), self.stall(true)).1
        } else {
            self.leave_after("forward", self.stall(has_headers)).await
        };
        self.closed(upstream).await;
    }

    async fn stalled_call_times_out(&self, has_headers: bool) {
        let read = async { self.send("impatient").await?.error_for_status()?.text().await };
        let (result, upstream) =
            tokio::join!(self.within("the call times out", read), self.stall(has_headers));
        assert!(result.is_err(), "{}: {result:?}", self.name);
        self.closed(upstream).await;
    }

    async fn background_work_outlives_its_client(&self) {
        self.leave_after("wait", self.logged("waits", "wait")).await;
        self.logged("left", "wait").await;
        self.respond_upstream().await;
        self.logged("finished", "wait").await;
    }

    async fn stream_is_no_error_and_no_latency(&self) {
        let start =
            |record: &Value| record["startedAt"].as_str().unwrap().parse::<jiff::Timestamp>().unwrap();
        let quiet = self.find("requests", "path", &self.path("quiet")).await;
        assert!(quiet["status"] == 200 && quiet["failure"].is_null(), "{quiet}");
        let meanwhile = self.find("requests", "path", &self.path("impatient")).await;
        let duration = Duration::from_micros(quiet["durationMicros"].as_u64().unwrap());
        assert!(start(&quiet) + duration < start(&meanwhile), "{quiet} {meanwhile}");

        for record in self.telemetry("requests").await {
            let is_error = record["status"] != 200 || !record["failure"].is_null();
            assert!(record["path"] != self.path("impatient") || is_error, "a broken response: {record}");
        }

        // After their client has left, the guests trap or return errors.
        for record in self.telemetry("requests").await {
            assert!(
                record["path"] != self.path("forward")
                    || record["failure"].is_null()
                    || start(&record) < start(&quiet),
                "{record}"
            );
        }
    }

    /// Each half of the long chain is within the limit, so it only fails if the guest in its middle passes the count on.
    async fn loop_ends(&self) {
        for (hops, is_allowed) in [(1, true), (17, false)] {
            let half = format!("/forward/{FRONT}").repeat(hops);
            let path = format!("{}{half}/forward/{}{half}/hello/", self.prefix, self.kind.name);
            let status = self.site.request(Method::GET, &path).send().await.unwrap().status();
            assert_eq!(status.as_u16(), if is_allowed { 200 } else { 500 }, "{}: {hops} hops", self.name);
        }
    }

    /// The path of a route, as the guest sees it.
    fn path(&self, route: &str) -> String {
        format!("/{route}/{}/", self.name)
    }

    async fn send(&self, route: &str) -> reqwest::Result<Response> {
        self.site.request(Method::GET, &format!("{}{}", self.prefix, self.path(route))).send().await
    }

    /// Reads the first chunk of a stream.
    async fn open(&self, route: &str) -> Response {
        let mut response = self.send(route).await.unwrap();
        assert_eq!(response.chunk().await.unwrap().unwrap(), "open", "{}", self.name);
        response
    }

    /// Sends a request, and closes its connection after `event`.
    async fn leave_after<T>(&self, route: &str, event: impl Future<Output = T>) -> T {
        tokio::select! {
            response = self.send(route) => panic!("{}: {response:?}", self.name),
            output = event => output,
        }
    }

    /// Takes the guest's call, and sends at most the start of a response.
    async fn stall(&self, has_headers: bool) -> TcpStream {
        let mut stream = self.within("the guest calls", self.accept_request()).await;
        if has_headers {
            stream.write_all(STREAM_START).await.unwrap();
        }
        stream
    }

    /// Skips the connections with which the node probes a slow endpoint.
    async fn accept_request(&self) -> TcpStream {
        loop {
            let (mut stream, _) = self.upstream.accept().await.unwrap();
            let mut lines = BufReader::new(&mut stream).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                if line.is_empty() {
                    return stream;
                }
            }
        }
    }

    async fn respond_upstream(&self) {
        let response = b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
        self.stall(false).await.write_all(response).await.unwrap();
    }

    async fn closed(&self, mut upstream: TcpStream) {
        // A reset closes it, too.
        let _ = self.within("the call ends", upstream.read_to_end(&mut Vec::new())).await;
    }

    async fn within<T>(&self, what: &str, work: impl Future<Output = T>) -> T {
        let result = tokio::time::timeout(DEADLINE, work).await;
        result.unwrap_or_else(|_| panic!("{}: {what}: not within {DEADLINE:?}", self.name))
    }

    async fn telemetry(&self, list: &str) -> Vec<Value> {
        let workloads = "/apis/telemetry.naru.dev/v1alpha1/namespaces/default/workloads";
        let url = format!("{workloads}/deployment.{}/{list}?limit=1000", self.kind.name);
        self.api.get(&url).await.expect(200)["items"].as_array().unwrap().clone()
    }

    async fn find(&self, list: &str, field: &str, value: &str) -> Value {
        eventually(&format!("{list} has {value}"), async || {
            let items = self.telemetry(list).await;
            items.iter().find(|item| item[field] == value).cloned().ok_or(Value::from(items))
        })
        .await
    }

    async fn logged(&self, event: &str, route: &str) {
        self.find("log", "text", &format!("{event} {}", self.path(route))).await;
    }
}
