//! Pebble, the ACME CA for tests, with a DNS server that only it uses.
//!
//! Both run in the test's own network namespace, on fixed ports. In a [`Network`](crate::hosts::Network), that is `10.0.0.254`,
//! from where they reach every host. Debian's Pebble 2.4 has no renewal information, and forgets everything when it exits.

use std::{
    fs::File,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use serde_json::json;
use tempfile::TempDir;

use crate::{eventually, finish};

const DNS: &str = "127.0.0.1:8053";
const DNS_MANAGEMENT: &str = "127.0.0.1:8055";

/// A running CA, which validates names on port 80. Stops when dropped.
pub struct Pebble {
    address: Ipv4Addr,
    dir: TempDir,
    processes: Vec<Child>,
}

impl Pebble {
    /// Starts a CA on `address`, whose certificates are valid for `lifetime`. No name resolves yet. The test must have a network
    /// namespace of its own.
    pub async fn start(address: Ipv4Addr, lifetime: Duration) -> Self {
        naru_test_needs::programs(&["pebble", "pebble-challtestsrv", "curl"]);
        let dir = tempfile::Builder::new().prefix("naru-pebble-").tempdir().expect("a temp dir");
        let mut pebble = Self { address, dir, processes: Vec::new() };
        let identity = rcgen::generate_simple_self_signed(vec![address.to_string()]).expect("a certificate");
        pebble.write("server.pem", &identity.cert.pem());
        pebble.write("server.key", &identity.signing_key.serialize_pem());
        let config = json!({ "pebble": {
            "listenAddress": format!("{address}:14000"), "managementListenAddress": format!("{address}:15000"),
            "certificate": "server.pem", "privateKey": "server.key",
            "httpPort": 80, "tlsPort": 443, "certificateValidityPeriod": lifetime.as_secs(),
        } });
        pebble.write("config.json", &config.to_string());

        let without_defaults = ["-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv4=", "-defaultIPv6="];
        let mut dns = Command::new("pebble-challtestsrv");
        pebble.spawn(dns.args(["-dns01", DNS, "-management", DNS_MANAGEMENT]).args(without_defaults));
        let mut ca = Command::new("pebble");
        // By default, Pebble sleeps, rejects nonces and reuses authorizations at random.
        ca.envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0"), ("PEBBLE_AUTHZREUSE", "0")]);
        pebble.spawn(ca.args(["-config", "config.json", "-dnsserver", DNS]));

        let (directory, root_url) = (pebble.directory(), format!("https://{address}:15000/roots/0"));
        let root = eventually("Pebble is ready", async || {
            curl(&[&format!("http://{DNS_MANAGEMENT}/clear-a"), "--data", r#"{"host": "ready.test"}"#])?;
            curl(&["--insecure", &directory])?;
            curl(&["--insecure", &root_url])
        })
        .await;
        pebble.write("root.pem", &root);
        pebble
    }

    /// The value for `--acme-directory`.
    pub fn directory(&self) -> String {
        format!("https://{}:14000/dir", self.address)
    }

    /// The variables with which servers trust the directory, for [`Options::env`](crate::Options::env) and
    /// [`Host::env`](crate::hosts::Host::env).
    pub fn server_env(&self) -> Vec<(&'static str, &'static str)> {
        let file: &'static str = self.path("server.pem").display().to_string().leak();
        vec![("SSL_CERT_FILE", file), ("NO_PROXY", "*")]
    }

    /// The PEM file with the root that issued certificates chain to.
    pub fn root(&self) -> PathBuf {
        self.path("root.pem")
    }

    /// Makes `host` resolve to `address` alone, for the CA. Wildcards have no effect.
    pub fn point(&self, host: &str, address: Ipv4Addr) {
        let record = json!({ "host": host, "addresses": [address.to_string()] }).to_string();
        for action in ["clear-a", "add-a"] {
            curl(&[&format!("http://{DNS_MANAGEMENT}/{action}"), "--data", &record])
                .expect("the DNS server runs");
        }
    }

    /// Gets `https://HOST/` from `address`, trusting only this CA. `options` are further arguments of curl.
    pub fn get(&self, host: &str, address: Ipv4Addr, options: &[&str]) -> Result<String, String> {
        let (root, resolve) = (self.root().display().to_string(), format!("{host}:443:{address}"));
        let url = format!("https://{host}/");
        curl(&[&["--cacert", &root, "--resolve", &resolve, &url][..], options].concat())
    }

    /// The number of certificates that the CA has issued.
    pub fn issued(&self) -> usize {
        read(&self.path("log")).matches("Issued certificate serial").count()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, content: &str) {
        std::fs::write(self.path(name), content).expect("the temp dir is writable");
    }

    fn spawn(&mut self, command: &mut Command) {
        let log = || File::options().create(true).append(true).open(self.path("log")).expect("a log file");
        command.current_dir(self.dir.path()).stdin(Stdio::null()).stdout(log()).stderr(log());
        self.processes.push(command.spawn().expect("Pebble starts"));
    }
}

impl Drop for Pebble {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
        if std::thread::panicking() {
            eprintln!("--- log of Pebble:\n{}", read(&self.path("log")));
        }
    }
}

fn read(file: &Path) -> String {
    std::fs::read_to_string(file).unwrap_or_default()
}

/// The response's body, or curl's error.
fn curl(args: &[&str]) -> Result<String, String> {
    let output =
        finish(Command::new("curl").args(["-sS", "--fail", "--noproxy", "*", "--max-time", "5"]).args(args));
    if output.code == 0 { Ok(output.stdout) } else { Err(output.stderr) }
}
