//! Debian's Redis, PostgreSQL, MariaDB and image registry, on loopback. Start them first: a test without them is skipped.

use std::{
    fs::{self, File},
    net::SocketAddr,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use rustix::process::Signal;
use tempfile::TempDir;

use crate::{bench::children, eventually, kubectl::finish, signal};

/// The user and the group of PostgreSQL, which refuses to run as root.
const NOBODY: u32 = 65534;

/// A server's process with its own directory and port. Dropping it kills the process.
pub struct Server {
    pub address: SocketAddr,
    pub dir: TempDir,
    command: Command,
    /// The text that the server logs when it accepts requests.
    ready_text: &'static str,
    kill_signal: Signal,
    process: Option<Child>,
}

impl Server {
    /// Starts the command that `prepare` makes for a directory and a port, and waits until it logs `ready_text`.
    pub async fn launch(ready_text: &'static str, prepare: impl FnOnce(&Path, &str) -> Command) -> Self {
        let address = SocketAddr::from(([127, 0, 0, 1], naru_test_needs::closed_port()));
        let dir = tempfile::tempdir().expect("a temp dir");
        let command = prepare(dir.path(), &address.port().to_string());
        let mut server = Self { address, dir, command, ready_text, kill_signal: Signal::KILL, process: None };
        server.start().await;
        server
    }

    /// Starts an image registry.
    pub async fn registry() -> Self {
        naru_test_needs::programs(&["docker-registry"]);
        Self::launch("listening on", |dir, port| {
            let storage = format!("{{filesystem: {{rootdirectory: '{}'}}}}", dir.display());
            let config = format!("version: 0.1\nhttp: {{addr: '127.0.0.1:{port}'}}\nstorage: {storage}\n");
            fs::write(dir.join("config.yml"), config).expect("the temp dir is writable");
            let mut command = Command::new("docker-registry");
            command.args(["serve", "config.yml"]);
            command
        })
        .await
    }

    /// Starts the server again, with the same port and files.
    pub async fn start(&mut self) {
        assert!(self.process.is_none(), "the server runs already");
        let log = File::create(self.dir.path().join("log")).expect("a log file");
        self.command.current_dir(&self.dir).stdin(Stdio::null());
        self.command.stdout(log.try_clone().expect("a descriptor")).stderr(log);
        self.process = Some(self.command.spawn().expect("the server starts"));
        eventually("the server is ready", async || {
            let log = self.log();
            if log.contains(self.ready_text) { Ok(()) } else { Err(log) }
        })
        .await;
    }

    /// The server's output since its last start.
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    /// Sends a signal to the server and its children. `STOP` makes it hang.
    pub fn signal(&self, kind: Signal) {
        let Some(process) = &self.process else { return };
        signal(process.id(), kind);
        for child in children(process.id()) {
            signal(child, kind);
        }
    }

    /// Stops the server without a clean shutdown.
    pub fn kill(&mut self) {
        self.signal(self.kill_signal);
        self.signal(Signal::CONT);
        if let Some(mut process) = self.process.take() {
            process.wait().expect("the server exits");
        }
    }

    /// A Service whose `port` routes to this server, as YAML.
    pub fn service(&self, name: &str, port: u16) -> String {
        crate::echo::service(name, port, self.address)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A Redis server.
pub struct Redis {
    pub server: Server,
}

impl Redis {
    /// Starts `redis-server` with further arguments.
    pub async fn start(args: &[&str]) -> Self {
        naru_test_needs::programs(&["redis-server", "redis-cli"]);
        let server = Server::launch("Ready to accept connections", |_, port| {
            let mut command = Command::new("redis-server");
            command
                .args(["--bind", "127.0.0.1", "--port", port, "--save", "", "--protected-mode", "no"])
                .args(args);
            command
        });
        Self { server: server.await }
    }

    /// A Service on port 6379.
    pub fn service(&self, name: &str) -> String {
        self.server.service(name, 6379)
    }

    /// The trimmed output of `redis-cli`.
    pub fn cli(&self, args: &[&str]) -> String {
        let port = self.server.address.port().to_string();
        finish(Command::new("redis-cli").args(["-p", &port]).args(args)).ok().trim().to_owned()
    }
}

/// A PostgreSQL server with the superuser `app` and the database `postgres`. Its files are in `data` of its directory.
pub struct Postgres {
    pub server: Server,
}

impl Postgres {
    pub const PASSWORD: &str = "PASSWORD";

    /// Starts a server that never flushes.
    pub async fn start() -> Self {
        Self::start_with(&["-F"]).await
    }

    /// Starts a server with further arguments of `postgres`.
    pub async fn start_with(args: &[&str]) -> Self {
        let mut initdb = Self::command("initdb");
        initdb.args(["data", "--username=app", "--pwfile=password", "--no-sync", "--no-locale", "-EUTF8"]);
        Self::launch(initdb, "ready to accept connections", args).await
    }

    /// Starts a copy of this server that follows its log.
    pub async fn start_standby(&self) -> Self {
        let mut copy = Self::command("pg_basebackup");
        copy.args(["-D", "data", "--write-recovery-conf", "--checkpoint=fast", "-d", &self.url()]);
        Self::launch(copy, "started streaming WAL", &[]).await
    }

    /// Starts a server on the directory `data`, which `create` makes.
    async fn launch(mut create: Command, ready_text: &'static str, args: &[&str]) -> Self {
        let mut postgres = Self::command("postgres");
        let mut server = Server::launch(ready_text, |dir, port| {
            fs::write(dir.join("password"), Self::PASSWORD).expect("the temp dir is writable");
            if rustix::process::geteuid().is_root() {
                for path in [dir, &dir.join("password")] {
                    std::os::unix::fs::chown(path, Some(NOBODY), Some(NOBODY))
                        .expect("root may change owners");
                }
                create.uid(NOBODY).gid(NOBODY);
                postgres.uid(NOBODY).gid(NOBODY);
            }
            finish(create.current_dir(dir)).ok();
            // Connections from pods have other source addresses than 127.0.0.1.
            fs::write(dir.join("data/pg_hba.conf"), "host all,replication all all scram-sha-256\n")
                .expect("a writable file");
            postgres.args(["-D", "data", "-h", "127.0.0.1", "-p", port, "-k", ""]).args(args);
            postgres
        })
        .await;
        // After SIGKILL, the server's shared memory would stay on the host.
        server.kill_signal = Signal::QUIT;
        Self { server }
    }

    /// A Service on port 5432.
    pub fn service(&self, name: &str) -> String {
        self.server.service(name, 5432)
    }

    /// The trimmed output of `psql`, without headers.
    pub fn sql(&self, statement: &str) -> String {
        finish(Self::command("psql").args(["-XAtc", statement, &self.url()])).ok().trim().to_owned()
    }

    pub fn url(&self) -> String {
        format!("postgres://app:{}@{}/postgres", Self::PASSWORD, self.server.address)
    }

    fn command(program: &str) -> Command {
        let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let path: Option<PathBuf> = versions
            .map(|version| version.path().join("bin").join(program))
            .filter(|path| path.exists())
            .max();
        Command::new(path.unwrap_or_else(|| naru_test_needs::skip("the package postgresql")))
    }
}

/// A MariaDB server with the database `shop`, and the superuser `app` with the password `PASSWORD`.
pub struct MariaDb {
    pub server: Server,
}

impl MariaDb {
    const PROGRAM: &str = "/usr/sbin/mariadbd";

    /// Starts a server that never flushes, with further arguments of `mariadbd`.
    pub async fn start(args: &[&str]) -> Self {
        naru_test_needs::file(Self::PROGRAM);
        let server = Server::launch("ready for connections", |dir, port| {
            let command = |program: &str| {
                let mut command = Command::new(program);
                command.args(["--no-defaults", "--skip-name-resolve", "--debug-no-sync"]);
                command.args(["--innodb-log-file-size=4M", "--innodb-flush-log-at-trx-commit=0"]);
                // A server that starts removes the temporary tables of others from its `tmpdir`.
                command.arg(format!("--datadir={}/data", dir.display())).env("TMPDIR", dir);
                command
            };
            finish(
                command("mariadb-install-db")
                    .args(["--skip-test-db", "--auth-root-authentication-method=normal"]),
            )
            .ok();
            let mut server = command(Self::PROGRAM);
            server.args(rustix::process::geteuid().is_root().then_some("--user=root"));
            server.args(["--bind-address=127.0.0.1", "--port", port, "--socket=socket"]).args(args);
            server
        });
        let mariadb = Self { server: server.await };
        mariadb.sql(
            "CREATE DATABASE shop CHARACTER SET utf8mb4; GRANT ALL ON *.* TO app IDENTIFIED BY 'PASSWORD'",
        );
        mariadb
    }

    /// A Service on port 3306.
    pub fn service(&self, name: &str) -> String {
        self.server.service(name, 3306)
    }

    /// The trimmed output of `mariadb`, without headers.
    pub fn sql(&self, statements: &str) -> String {
        let mut command = Command::new("mariadb");
        command.args(["--no-defaults", "--user=root", "--socket=data/socket", "-NBe", statements]);
        finish(command.current_dir(&self.server.dir)).ok().trim().to_owned()
    }
}
