//! Measures requests per second of a wasi:http container in comparison with plain hyper, the cost of an instance, and
//! the latency of requests beside two endless loops, both as guests and as native processes.
//!
//! `cargo bench -p naru-wasi-shim --bench wasi-http -- hello.wasm [SECONDS]`, where hello.wasm is `samples/hello`
//! (`make samples`). The load generator and the servers share the host, so only the ratios are meaningful.

use std::{
    convert::Infallible,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::{Child, Command},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Empty, Full};
use hyper_util::rt::TokioIo;
use naru_wasi_shim::{
    AccessError, ComponentSpec, Container, ContainerSpec, Engine, EngineSettings, HttpBody, Limits,
    LogStream, LogWriter, Module, NetworkError, PodHost, PodNetwork, Program, Protocol, Reuse,
};
use naru_wasm_settings::{ContainerSettings, KeyValueAccess};
use tokio::net::{TcpListener, TcpStream};

const CONNECTIONS: [usize; 3] = [1, 16, 64];
const LOOP: &str = r#"(module (memory (export "memory") 1) (func (export "_start") (loop $on (br $on))))"#;

struct Network;

#[async_trait::async_trait]
impl PodNetwork for Network {
    fn address(&self) -> IpAddr {
        Ipv4Addr::LOCALHOST.into()
    }
    async fn resolve(&self, name: &str) -> Result<Vec<IpAddr>, NetworkError> {
        Err(NetworkError::NoSuchName(name.into()))
    }
    async fn connect(&self, _: Protocol, address: SocketAddr) -> Result<SocketAddr, NetworkError> {
        Err(NetworkError::Denied(address))
    }
    async fn send(&self, _: Request<HttpBody>) -> Result<Response<HttpBody>, NetworkError> {
        Err(NetworkError::Other("no network".into()))
    }
}

struct Silence;

#[async_trait::async_trait]
impl PodHost for Silence {
    fn warn(&self, _: &'static str, _: String) {}

    async fn key_value_access(&self) -> Result<KeyValueAccess, AccessError> {
        Err(AccessError("there is no cluster".into()))
    }
}

impl LogWriter for Silence {
    fn write(&self, _: LogStream, _: &[u8]) {}
}

#[tokio::main]
async fn main() {
    let mut args = std::env::args().skip(1).filter(|arg| !arg.starts_with("--"));
    let Some(wasm) = args.next().map(PathBuf::from) else {
        println!("usage: http HELLO.wasm [SECONDS]");
        return;
    };
    let time = Duration::from_secs(args.next().and_then(|text| text.parse().ok()).unwrap_or(5).max(1));
    let cache = tempfile::tempdir().expect("a temporary directory");
    let settings = EngineSettings {
        cache_dir: cache.path().into(),
        max_instances: Some(1000),
        harden: false,
        compiler: None,
    };
    let engine = naru_wasi_shim::engine(settings).expect("an engine");

    let started = Instant::now();
    let module = engine.load(&wasm, "cold", "default").await.expect("a component");
    println!("compile and load          {:>10.1?}", started.elapsed());
    drop(module);
    let started = Instant::now();
    let module = engine.load(&wasm, "cold", "default").await.expect("a component");
    println!("load from the cache       {:>10.1?}", started.elapsed());

    let (fresh, fresh_at) = container(&engine, &module, Reuse::Never).await;
    let reuse = Reuse::Instances { max_requests: 1000 };
    let (kept, kept_at) = container(&engine, &module, reuse).await;
    for (name, container) in [("fresh", &fresh), ("kept instance", &kept)] {
        let (elapsed, cpu) = without_tcp(container).await;
        println!("a request, {name:<15}{elapsed:>10.1?}, {cpu:.1?} of them CPU in the guest's turn");
    }

    println!("an idle container         {:>6.1} KiB", idle(&engine, &module).await);

    let plain_at = plain_hyper().await;
    head("server");
    for connections in CONNECTIONS {
        for (name, address) in [("hyper alone", plain_at), ("fresh", fresh_at), ("kept instances", kept_at)] {
            row(name, address, connections, time).await;
        }
    }

    let file = cache.path().join("loop.wasm");
    std::fs::write(&file, wat::parse_str(LOOP).expect("a module")).expect("a file");
    let endless = engine.load(&file, "loop", "default").await.expect("a module");
    head("fresh, beside");
    for connections in CONNECTIONS {
        row("nothing", fresh_at, connections, time).await;
        let native = NativeLoops::start();
        row("two native loops", fresh_at, connections, time).await;
        drop(native);
        let mut guests = Vec::new();
        for _ in 0..2 {
            let spec = spec(&endless, Reuse::Never);
            guests.push(naru_wasi_shim::start(&engine, spec).await.expect("a container"));
        }
        row("two guests that loop", fresh_at, connections, time).await;
    }
    fresh.stop(Duration::from_secs(1)).await;
    kept.stop(Duration::from_secs(1)).await;
}

fn head(what: &str) {
    println!("\n{what:<24}{:>12}{:>12}{:>12}{:>12}", "connections", "requests/s", "p50", "p99");
}

async fn row(name: &str, address: SocketAddr, connections: usize, time: Duration) {
    let load = load(address, connections, time).await;
    println!(
        "{name:<24}{connections:>12}{:>12.0}{:>12.2?}{:>12.2?}",
        load.rate, load.median, load.percentile_99
    );
}

/// Two native endless loops with the same priority as this process. Killed when dropped.
struct NativeLoops([Child; 2]);

impl NativeLoops {
    fn start() -> Self {
        Self(
            [(); 2]
                .map(|()| Command::new("sh").args(["-c", "while :; do :; done"]).spawn().expect("a shell")),
        )
    }
}

impl Drop for NativeLoops {
    fn drop(&mut self) {
        for process in &mut self.0 {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

fn spec(module: &Arc<Module>, reuse: Reuse) -> ContainerSpec {
    ContainerSpec {
        name: "bench".into(),
        namespace: "bench".into(),
        components: vec![ComponentSpec {
            module: module.clone(),
            program: Program {
                args: vec!["hello".into()],
                env: vec![("GREETING".into(), "hello".into())],
                ..Program::default()
            },
        }],
        triggers: None,
        settings: ContainerSettings::default(),
        host: Arc::new(Silence),
        code_source: None,
        limits: Limits { memory_bytes: Some(1 << 30), cpu_shares: 1024, ..Limits::default() },
        network: Arc::new(Network),
        log: Arc::new(Silence),
        reuse,
        stdin: false,
    }
}

/// The memory per idle container, in KiB.
async fn idle(engine: &Engine, module: &Arc<Module>) -> f64 {
    const MANY: u32 = 500;
    let before = resident_bytes();
    let mut containers = Vec::new();
    for _ in 0..MANY {
        containers.push(container(engine, module, Reuse::Never).await);
    }
    resident_bytes().saturating_sub(before) as f64 / 1024.0 / f64::from(MANY)
}

fn resident_bytes() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("Linux");
    statm.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok()).expect("pages") * 4096
}

async fn container(engine: &Engine, module: &Arc<Module>, reuse: Reuse) -> (Container, SocketAddr) {
    let container = naru_wasi_shim::start(engine, spec(module, reuse)).await.expect("a container");
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a listener");
    let address = listener.local_addr().expect("an address");
    container.listen(listener.into_std().expect("a socket")).expect("a file descriptor");
    (container, address)
}

/// The time per request, and the CPU time for creating, calling and dropping an instance.
async fn without_tcp(container: &Container) -> (Duration, Duration) {
    const REQUESTS: u32 = 5000;
    let (started, cpu) = (Instant::now(), container.stats().cpu_usage);
    for _ in 0..REQUESTS {
        let body = Empty::new().map_err(|never: Infallible| match never {}).boxed_unsync();
        let request = Request::get("http://hello/").body(body).expect("a request");
        let response = container.handle(request).await.expect("a response");
        assert!(response.status().is_success());
        response.into_body().collect().await.expect("a body");
    }
    (started.elapsed() / REQUESTS, container.stats().cpu_usage.saturating_sub(cpu) / REQUESTS)
}

async fn plain_hyper() -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a listener");
    let address = listener.local_addr().expect("an address");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let _ = stream.set_nodelay(true);
            tokio::spawn(async move {
                let service = hyper::service::service_fn(async |_| {
                    Ok::<_, Infallible>(Response::new(Full::new(Bytes::from_static(b"hello from hyper\n"))))
                });
                let _ = hyper::server::conn::http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), service)
                    .await;
            });
        }
    });
    address
}

struct Load {
    rate: f64,
    median: Duration,
    percentile_99: Duration,
}

async fn load(address: SocketAddr, connections: usize, time: Duration) -> Load {
    let is_over = Arc::new(AtomicBool::new(false));
    let clients: Vec<_> = (0..connections).map(|_| tokio::spawn(client(address, is_over.clone()))).collect();
    let started = Instant::now();
    tokio::time::sleep(time).await;
    is_over.store(true, Relaxed);
    let mut latencies = Vec::new();
    for client in clients {
        latencies.extend(client.await.expect("a client"));
    }
    latencies.sort_unstable();
    let at = |share: f64| latencies[(latencies.len().saturating_sub(1) as f64 * share) as usize];
    let rate = latencies.len() as f64 / started.elapsed().as_secs_f64();
    Load { rate, median: at(0.5), percentile_99: at(0.99) }
}

async fn client(address: SocketAddr, is_over: Arc<AtomicBool>) -> Vec<Duration> {
    let stream = TcpStream::connect(address).await.expect("a connection");
    stream.set_nodelay(true).expect("an option");
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.expect("a handshake");
    tokio::spawn(connection);
    let mut latencies = Vec::new();
    while !is_over.load(Relaxed) {
        let started = Instant::now();
        let request =
            Request::get("/").header("host", "hello").body(Empty::<Bytes>::new()).expect("a request");
        sender.ready().await.expect("a connection");
        let response = sender.send_request(request).await.expect("a response");
        assert!(response.status().is_success());
        response.into_body().collect().await.expect("a body");
        latencies.push(started.elapsed());
    }
    latencies
}
