//! A real S3 server.

use std::{fs, net::Ipv4Addr, process::Command};

use tokio::net::TcpSocket;

use super::servers::Server;
use crate::{needs_tools, tool};

/// All servers of SeaweedFS in one process. `server` has the address of S3.
pub struct SeaweedFs {
    pub server: Server,
    /// The other ports with their flags. They are bound, so that no other test gets them.
    ports: [(&'static str, TcpSocket); 7],
}

impl SeaweedFs {
    pub const ACCESS_KEY: &str = "app";
    pub const SECRET_KEY: &str = "hunter2";

    pub async fn start() -> Self {
        Self::start_at(Ipv4Addr::LOCALHOST).await
    }

    /// Serves S3 at an address of this host.
    pub async fn start_at(ip: Ipv4Addr) -> Self {
        needs_tools(&["seaweedfs"]);
        let flags = [
            "filer.port",
            "master.port",
            "volume.port",
            "filer.port.grpc",
            "master.port.grpc",
            "volume.port.grpc",
            "s3.port.grpc",
        ];
        let ports = flags.map(|flag| {
            let socket = TcpSocket::new_v4().expect("a free port");
            socket.set_reuseaddr(true).expect("a free port");
            socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
            (flag, socket)
        });
        let mut server = Server::launch("Start Seaweed S3 API Server", |_, s3_port| {
            let mut command = Command::new(tool("seaweedfs/bin/weed"));
            command
                .args(["-logtostderr", "server", "-dir=.", "-ip=127.0.0.1", "-s3", "-s3.port", s3_port])
                .args([
                    "-master.peers=none",
                    "-master.telemetry=false",
                    "-volume.minFreeSpace=0",
                    "-volume.max=32",
                ])
                .args(["-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"])
                .arg(format!("-s3.ip.bind={ip}"))
                .args(ports.iter().map(|(flag, socket)| format!("-{flag}={}", port(socket))))
                // As in S3. By default, each segment of a key can have only 255 bytes.
                .env("WEED_FILER_OPTIONS_MAX_FILE_NAME_LENGTH", "1024")
                .envs([("AWS_ACCESS_KEY_ID", Self::ACCESS_KEY), ("AWS_SECRET_ACCESS_KEY", Self::SECRET_KEY)]);
            command
        })
        .await;
        server.address.set_ip(ip.into());
        Self { server, ports }
    }

    /// Creates the bucket `data`.
    pub async fn create_bucket(&self) {
        let filer = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().expect("an HTTP client");
        let response = filer.post(format!("{}/", self.bucket_url())).send().await;
        response.and_then(reqwest::Response::error_for_status).expect("the bucket is created");
    }

    /// The content of a `--snapshot-s3-env-file` with this secret key.
    pub fn env_file(&self, secret: &str) -> String {
        let (address, id) = (self.server.address, Self::ACCESS_KEY);
        format!("AWS_ENDPOINT_URL=http://{address}\nAWS_ACCESS_KEY_ID={id}\nAWS_SECRET_ACCESS_KEY={secret}\n")
    }

    /// The bucket `data` in the filer's API, which needs no signatures.
    pub fn bucket_url(&self) -> String {
        format!("http://127.0.0.1:{}/buckets/data", port(&self.ports[0].1))
    }
}

impl Drop for SeaweedFs {
    /// Removes the Unix sockets, whose paths no flag changes.
    fn drop(&mut self) {
        for (flag, socket) in &self.ports {
            if let Some(name) = flag.strip_suffix(".port.grpc") {
                let _ = fs::remove_file(format!("/tmp/seaweedfs-{name}-grpc-{}.sock", port(socket)));
            }
        }
    }
}

fn port(socket: &TcpSocket) -> u16 {
    socket.local_addr().expect("a free port").port()
}
