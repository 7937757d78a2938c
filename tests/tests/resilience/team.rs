//! The people in the stories of a team: its members, who have `naru` alone, and its visitors.

use std::{
    fs,
    net::Ipv4Addr,
    path::PathBuf,
    process::Command,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use naru_tests::{CommandOutput, finish, hosts::Host, naru_binary};
use tempfile::TempDir;

/// The `naru.toml` of PostgreSQL.
pub const DATABASE: &str = r#"
name = "db"
image = "postgres:v1"
expose = "tcp"
port = 5432
[env]
PGDATA = "/data/pgdata"
POSTGRES_HOST_AUTH_METHOD = "trust"
[storage]
paths = ["/data"]
[pod-template-patch.spec.securityContext]
runAsUser = 999
fsGroup = 999
"#;
/// The command with which the test guest connects to it.
pub const OPEN: &str = "pg | open | postgres://postgres@db/postgres?sslmode=disable";

/// A person with a home directory, which has a kubeconfig and the directory of the project `web`.
pub struct User {
    home: TempDir,
}

impl User {
    pub fn new(kubeconfig: &str) -> Self {
        let user = Self { home: tempfile::tempdir().unwrap() };
        user.write("../.kube/config", kubeconfig);
        user
    }

    /// An administrator whose kubeconfig names this server.
    pub fn admin(server: &Host) -> Self {
        let data_dir = server.dir().join("server").display().to_string();
        Self::new(&server.naru(&["kubeconfig", "--data-dir", &data_dir]).ok())
    }

    pub fn kubeconfig(&self) -> PathBuf {
        self.home.path().join(".kube/config")
    }

    pub fn project(&self) -> PathBuf {
        self.home.path().join("web")
    }

    /// Writes a file, by its path from the project.
    pub fn write(&self, path: &str, content: impl AsRef<[u8]>) {
        let file = self.project().join(path);
        fs::create_dir_all(self.project()).unwrap();
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, content).unwrap();
    }

    /// Runs `naru` in the project. `line` has its arguments, as in a shell.
    pub fn naru(&self, line: &str) -> CommandOutput {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("exec \"$0\" {line}")]).arg(naru_binary()).current_dir(self.project());
        finish(command.env("HOME", self.home.path()).env_remove("KUBECONFIG"))
    }
}

/// Sends a request for `url` to a host's default Gateway. Returns the body of a successful response.
pub fn visit(gateway: Ipv4Addr, url: &str, body: &str) -> Result<String, String> {
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--fail-with-body", "--noproxy", "*", "--max-time", "60", "--data-binary", body]);
    let response = finish(curl.args(["--connect-to", &format!("::{gateway}:8800"), url]));
    if response.code == 0 {
        Ok(response.stdout)
    } else {
        Err(format!("{url} at {gateway}: {}{}", response.stderr, response.stdout))
    }
}

/// Sends `request` to the gateways in turn during `change`, and checks that it never fails.
pub fn stays_up<T: Send>(
    gateways: &[Ipv4Addr],
    request: impl Fn(Ipv4Addr) -> Result<String, String> + Sync,
    change: impl FnOnce() -> T + Send,
) -> T {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let visitor = scope.spawn(|| {
            let gateways = gateways.iter().cycle().take_while(|_| !is_done.load(Relaxed));
            gateways.filter_map(|gateway| request(*gateway).err()).collect::<Vec<_>>()
        });
        let changed = scope.spawn(change).join();
        is_done.store(true, Relaxed);
        let changed = changed.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        assert_eq!(visitor.join().unwrap(), [""; 0]);
        changed
    })
}

/// Boots a host, and starts its server and node without the flags of their set-up.
pub fn switch_on(host: &mut Host) {
    host.boot();
    for role in ["server", "node"] {
        let data_dir = host.dir().join(role).display().to_string();
        host.start(&[role, "--data-dir", &data_dir].map(str::to_owned));
    }
}
