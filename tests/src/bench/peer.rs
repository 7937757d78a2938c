//! Third parties' servers, which benchmarks compare Naru with.

use std::{
    env,
    fs::{self, File, Permissions},
    net::{SocketAddr, TcpListener, TcpStream},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use rustix::process::Signal;
use tempfile::TempDir;

use crate::{DEADLINE, finish, javascript::LIBRARIES, kubectl::tools_dir, signal};

/// A server's process, with its own directory and a port of `127.0.0.1`. Dropping it stops the process.
///
/// The constructors wait until the server listens. They panic if it is not installed, and say how to install it.
pub struct Peer {
    pub address: SocketAddr,
    process: Child,
    dir: TempDir,
}

impl Peer {
    /// `wasmtime serve`, with WASI's command-line interfaces and further `flags`.
    pub fn wasmtime_serve(component: &Path, flags: &[&str]) -> Self {
        Self::start("wasmtime", |_, address| {
            let mut command = Command::new(tools_dir().join("wasmtime/bin/wasmtime"));
            command.args(["serve", "-S", "cli", "--addr", &address.to_string()]).args(flags).arg(component);
            command
        })
    }

    /// workerd with the Worker in the file `entry`, which esbuild bundles.
    pub fn workerd(entry: &Path) -> Self {
        let programs = tools_dir().join(LIBRARIES).join(".bin");
        Self::start("bench", |dir, address| {
            let mut esbuild = Command::new(programs.join("esbuild"));
            esbuild.arg(entry).args(["--bundle", "--format=esm", "--external:node:*", "--outfile=bundle.js"]);
            esbuild.args(["--conditions=workerd", "--define:process.env.NODE_ENV=\"production\""]);
            finish(esbuild.current_dir(dir)).ok();
            let text = format!(
                r#"using Workerd = import "/workerd/workerd.capnp";
                const config :Workerd.Config = (
                  services = [(name = "main", worker = (
                    modules = [(name = "main", esModule = embed "bundle.js")],
                    compatibilityDate = "2026-07-01", compatibilityFlags = ["nodejs_compat"]))],
                  sockets = [(name = "http", address = "{address}", http = (), service = "main")]);"#
            );
            // The launcher in `.bin` would not pass on the signal that stops the server.
            let mut node = Command::new("node");
            let binary = finish(node.args(["-p", "require('workerd').default"]).current_dir(&programs)).ok();
            configured(binary.trim(), "serve", dir, &text)
        })
    }

    /// An nginx with a fixed response, as the backend of proxies.
    pub fn native() -> Self {
        Self::nginx(|_, address| {
            format!(
                "server {{ listen {address}; location / {{ return 200 'Hello from a native server'; }} }}"
            )
        })
    }

    /// An nginx that serves `page` from a file, at `/`.
    pub fn nginx_site(page: &str) -> Self {
        Self::nginx(|dir, address| {
            fs::write(dir.join("index.html"), page).expect("the temp dir is writable");
            format!("server {{ listen {address}; root {}; }}", dir.display())
        })
    }

    /// An nginx that stores the body of a PUT request in [`Self::dir`], and serves that directory.
    pub fn nginx_files() -> Self {
        Self::nginx(|dir, address| {
            // As root, its workers are another user.
            fs::set_permissions(dir, Permissions::from_mode(0o777)).expect("the temp dir is ours");
            format!(
                "server {{ listen {address}; root {}; sendfile on; dav_methods PUT; client_max_body_size 0; }}",
                dir.display()
            )
        })
    }

    /// gunicorn with `app:app` of the directory `project`, and one worker that keeps connections open. It works in `dir`.
    pub fn gunicorn(project: &Path, dir: &Path) -> Self {
        Self::start("bench", |_, address| {
            let mut command = Command::new("python3");
            command.args(["-m", "gunicorn", "--worker-class=gthread", "--bind", &address.to_string()]);
            // By default, it closes a connection after two seconds, just when its next round begins.
            command.args(["--keep-alive=60", "--pythonpath"]).arg(project).arg("app:app");
            command.current_dir(dir).env("PYTHONPATH", tools_dir().join("gunicorn"));
            command
        })
    }

    /// Node.js with a script that takes its port as an argument. Its output goes to a file.
    pub fn node(script: &Path) -> Self {
        Self::start("bench", |dir, address| {
            let mut command = Command::new("sh");
            command
                .args(["-c", r#"exec node "$0" "$1" >output"#])
                .arg(script)
                .arg(address.port().to_string());
            command.current_dir(dir);
            command
        })
    }

    /// An nginx as a reverse proxy, which keeps its connections to `backend`. With an `identity`, it serves HTTPS.
    pub fn nginx_proxy(backend: SocketAddr, identity: Option<&rcgen::CertifiedKey<rcgen::KeyPair>>) -> Self {
        Self::nginx(|dir, address| {
            let tls = identity.map_or_else(String::new, |identity| {
                let (file, pem) =
                    (dir.join("tls.pem"), identity.cert.pem() + &identity.signing_key.serialize_pem());
                fs::write(&file, pem).expect("the temp dir is writable");
                format!(
                    "ssl; ssl_protocols TLSv1.3; ssl_certificate {0}; ssl_certificate_key {0}",
                    file.display()
                )
            });
            // With its default buffers, nginx would be measured while it writes bodies of 100 kB to disk.
            format!(
                "upstream backend {{ server {backend}; keepalive 256; }}\n\
                 client_body_buffer_size 128k; proxy_buffers 8 32k;\n\
                 server {{ listen {address} {tls};\n\
                 location / {{ proxy_pass http://backend; proxy_http_version 1.1; proxy_set_header Connection ''; }} }}"
            )
        })
    }

    /// A haproxy as a reverse proxy, which keeps its connections to `backend`.
    pub fn haproxy(backend: SocketAddr) -> Self {
        Self::start("bench", |dir, address| {
            let text = format!(
                "global\n  nbthread 2\ndefaults\n  mode http\n  http-reuse always\n  timeout connect 5s\n  timeout client 30s\n  \
                 timeout server 30s\nfrontend f\n  bind {address}\n  default_backend b\nbackend b\n  server s {backend}\n"
            );
            configured("haproxy", "-f", dir, &text)
        })
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The server's root, over plain HTTP.
    pub fn url(&self) -> String {
        format!("http://{}/", self.address)
    }

    /// `servers` returns the rest of the block `http`, for a directory and an address.
    fn nginx(servers: impl FnOnce(&Path, SocketAddr) -> String) -> Self {
        Self::start("bench-quick", |dir, address| {
            let text = format!(
                "daemon off; worker_processes 2; pid {dir}/pid; error_log stderr;\n\
                 events {{ worker_connections 4096; }}\n\
                 http {{ access_log off; keepalive_requests 1000000000;\n\
                 client_body_temp_path {dir}/a; proxy_temp_path {dir}/b; fastcgi_temp_path {dir}/c;\n\
                 uwsgi_temp_path {dir}/d; scgi_temp_path {dir}/e;\n\
                 {servers} }}\n",
                servers = servers(dir, address),
                dir = dir.display(),
            );
            configured("nginx", "-c", dir, &text)
        })
    }

    /// Runs the command that `prepare` returns for a directory and an address. `setup` is the argument with which
    /// `tools/setup.sh` installs the program.
    fn start(setup: &str, prepare: impl FnOnce(&Path, SocketAddr) -> Command) -> Self {
        let dir = tempfile::tempdir().expect("a temp dir");
        let address =
            TcpListener::bind("127.0.0.1:0").and_then(|free| free.local_addr()).expect("a free port");
        let mut command = prepare(dir.path(), address);
        let log = File::create(dir.path().join("log")).expect("a log file");
        let process = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
        let program = command.get_program().display();
        let process = process.unwrap_or_else(|error| {
            panic!("{program} does not start: {error}; install it with `tools/setup.sh {setup}`")
        });
        let (mut peer, started) = (Self { address, process, dir }, Instant::now());
        while TcpStream::connect(address).is_err() {
            let is_running = peer.process.try_wait().is_ok_and(|status| status.is_none());
            assert!(is_running && started.elapsed() < DEADLINE, "{program} does not listen on {address}");
            std::thread::sleep(Duration::from_millis(20)); // Another process can only be polled.
        }
        peer
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        if self.process.try_wait().is_ok_and(|status| status.is_none()) {
            // With SIGTERM, unlike SIGKILL, the server's workers exit, too.
            signal(self.pid(), Signal::TERM);
            let _ = self.process.wait();
        }
        if std::thread::panicking() {
            let log = fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
            let last: Vec<&str> = log.lines().rev().take(5).collect();
            eprintln!("--- log of the server at {}, newest line first:\n{}", self.address, last.join("\n"));
        }
    }
}

/// The command of a distribution's server, whose `flag` names a file in `dir` with the configuration `text`.
fn configured(program: &str, flag: &str, dir: &Path, text: &str) -> Command {
    let file = dir.join("config");
    fs::write(&file, text).expect("the temp dir is writable");
    // On Debian, only root has the servers in its path.
    let path = env::var("PATH").unwrap_or_default() + ":/usr/sbin";
    let mut command = Command::new(program);
    command.env("PATH", path).arg(flag).arg(file);
    command
}
