//! A container on the loopback network, and fake servers.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use naru_wasm_engine::{
    AccessError, ContainerContext, Engine, EngineSettings, Extensions, HttpBody, Limits, LogStream,
    LogWriter, NetworkError, PodHost, PodNetwork, Protocol,
};
use naru_wasm_settings::{ContainerSettings, KeyValueAccess};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::{io::AsyncWriteExt as _, net::TcpListener};

const MEMORY_LIMIT: u64 = 16 << 20;

pub struct Fixture {
    pub context: Arc<ContainerContext>,
    pod: Arc<FakePod>,
    _cache: TempDir,
}

#[derive(Default)]
struct FakePod {
    events: Mutex<Vec<&'static str>>,
}

impl Fixture {
    pub fn new() -> Self {
        Self::with(ContainerSettings::default())
    }

    pub fn with(settings: ContainerSettings) -> Self {
        let (cache, pod) = (TempDir::new().unwrap(), Arc::<FakePod>::default());
        let engine = EngineSettings {
            cache_dir: cache.path().into(),
            max_instances: Some(1),
            harden: false,
            compiler: None,
        };
        let limits = Limits { memory_bytes: Some(MEMORY_LIMIT), ..Limits::default() };
        let accounts = Engine::new(engine, Extensions::default()).unwrap().accounts("default", limits);
        let context = ContainerContext::new(
            "test".into(),
            "shop".into(),
            settings,
            pod.clone(),
            pod.clone(),
            pod.clone(),
            accounts,
        );
        Self { context, pod, _cache: cache }
    }

    /// The reasons of the events since the last call.
    pub fn events(&self) -> Vec<&'static str> {
        std::mem::take(&mut self.pod.events.lock())
    }
}

/// Starts a server that sends `start` to its first client, and then `repeated` without end.
pub async fn fake_server(start: &[u8], repeated: &[u8]) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let (address, start, repeated) = (listener.local_addr().unwrap(), start.to_vec(), repeated.repeat(100));
    tokio::spawn(async move {
        let (mut client, _) = listener.accept().await?;
        client.write_all(&start).await?;
        while !repeated.is_empty() {
            client.write_all(&repeated).await?;
        }
        tokio::io::copy(&mut client, &mut tokio::io::sink()).await
    });
    address
}

pub async fn eventually(what: &str, is_reached: impl Fn() -> bool) {
    let reached = async {
        while !is_reached() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_mins(1), reached).await.expect(what);
}

#[track_caller]
pub fn assert_contains(text: &str, expected: &str) {
    assert!(text.contains(expected), "expected {expected:?} in {text:.500}");
}

#[async_trait::async_trait]
impl PodNetwork for FakePod {
    fn address(&self) -> IpAddr {
        Ipv4Addr::LOCALHOST.into()
    }

    async fn resolve(&self, name: &str) -> Result<Vec<IpAddr>, NetworkError> {
        Err(NetworkError::NoSuchName(name.into()))
    }

    async fn connect(&self, _: Protocol, address: SocketAddr) -> Result<SocketAddr, NetworkError> {
        Ok(address)
    }

    async fn send(&self, _: http::Request<HttpBody>) -> Result<http::Response<HttpBody>, NetworkError> {
        unreachable!("databases do not use HTTP")
    }
}

#[async_trait::async_trait]
impl PodHost for FakePod {
    fn warn(&self, reason: &'static str, _: String) {
        self.events.lock().push(reason);
    }

    async fn key_value_access(&self) -> Result<KeyValueAccess, AccessError> {
        unreachable!("databases do not use the key-value store")
    }
}

impl LogWriter for FakePod {
    fn write(&self, _: LogStream, _: &[u8]) {}
}
