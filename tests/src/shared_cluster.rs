//! The clusters that the tests of one run share: one on loopback addresses, and one for Linux containers.
//!
//! Each test is a process. So the first test that needs a cluster starts it under a shell, which stops it and deletes its
//! directory when the test runner has exited. That directory is named after the run, so concurrent runs share nothing.

use std::{
    fs::{self, File},
    net::TcpStream,
    os::unix::process::{CommandExt as _, parent_id},
    path::Path,
    process::{Command, Stdio},
};

use nix::sched::{CloneFlags, setns};
use sha2::{Digest as _, Sha256};

use crate::{Options, cluster_files::ClusterFiles, linux, wait::block_until};

/// Runs the command from `$2` on while the process `$1` lives, and then deletes the directory `$0`.
const WHILE_RUNNER_LIVES: &str = r#"
runner=$1; shift
"$@" &
echo $! >"$0/pid"
tail --pid="$runner" --sleep-interval=0.2 -f /dev/null
kill $!
timeout 20 tail --pid=$! --sleep-interval=0.2 -f /dev/null || kill -9 $!
rm -rf --one-file-system "$0"
"#;

/// The cluster in network mode `loopback`, which needs no root.
pub(crate) fn on_loopback() -> ClusterFiles {
    let [own, runner] = ["thread-self".to_owned(), parent_id().to_string()]
        .map(|process| fs::read_link(format!("/proc/{process}/ns/net")).expect("/proc is mounted"));
    assert_eq!(own, runner, "a test that has left the host's network needs a `Cluster` of its own");
    running("wasm", |_| Options::default())
}

/// The cluster in network mode `host`, with its registry. The calling thread enters their network namespace.
pub(crate) fn with_linux() -> ClusterFiles {
    linux::prepare_host();
    let files = running("linux", |dir| {
        start_registry(&dir.join("registry"));
        Options { is_on_host: true, ..Options::default() }
    });
    let network = File::open(format!("/proc/{}/ns/net", pid(&files).expect("the cluster has started")));
    setns(network.expect("the cluster runs"), CloneFlags::CLONE_NEWNET).expect("root may enter its network");
    files
}

/// Waits until this run's cluster `name` is ready. Its first user calls `prepare` with its directory, and starts it.
fn running(name: &str, prepare: impl FnOnce(&Path) -> Options) -> ClusterFiles {
    let run = std::env::var("NEXTEST_RUN_ID").unwrap_or_else(|_| parent_id().to_string());
    // The cluster has sockets, whose paths must be short.
    let files = ClusterFiles { dir: std::env::temp_dir().join(format!("naru-{name}-{run:.8}")) };
    fs::create_dir_all(&files.dir).expect("the temp dir is writable");
    let _lock = lock(&files.dir.join("lock"));
    if !files.stdout().exists() {
        let options = Options { wrapper: supervisor(&files.dir), ..prepare(&files.dir) };
        detach(&mut options.command(&files));
    }
    block_until("the shared cluster is ready", || {
        let pid = pid(&files).ok_or("it has no process")?;
        assert!(
            Path::new(&format!("/proc/{pid}")).exists(),
            "the shared cluster has exited:\n{}",
            files.log()
        );
        if files.is_ready() { Ok(()) } else { Err(files.log()) }
    });
    files
}

fn start_registry(dir: &Path) {
    fs::create_dir_all(dir).expect("the temp dir is writable");
    let (shell, settings) = (supervisor(dir), linux::write_registry_settings(dir, linux::REGISTRY, "", ""));
    let mut command = Command::new(&shell[0]);
    command.args(&shell[1..]).args(["docker-registry", "serve"]).arg(settings);
    detach(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()));
    block_until("the registry serves", || TcpStream::connect(linux::REGISTRY).map(drop));
    linux::fill_registry(dir);
}

/// The beginning of a command line that uses [`WHILE_RUNNER_LIVES`].
fn supervisor(dir: &Path) -> Vec<String> {
    vec![
        "sh".into(),
        "-c".into(),
        WHILE_RUNNER_LIVES.into(),
        dir.display().to_string(),
        parent_id().to_string(),
    ]
}

fn detach(command: &mut Command) {
    // The runner signals the process group of a test that takes too long.
    #[expect(clippy::zombie_processes, reason = "the shell outlives this process")]
    command.process_group(0).spawn().expect("the shell starts");
}

fn pid(files: &ClusterFiles) -> Option<u32> {
    fs::read_to_string(files.dir.join("pid")).ok()?.trim().parse().ok()
}

/// Calls `import`, unless a test has imported the image already. No test can replace an image that another uses.
pub(crate) fn import_once(files: &ClusterFiles, source: &Path, name: &str, import: impl FnOnce()) {
    let content = if source.is_dir() { fs::read(source.join("index.json")) } else { fs::read(source) };
    let digest = hex::encode(Sha256::digest(content.expect("the image can be read")));
    let record = files.dir.join(format!("image-{}", hex::encode(name)));
    let _lock = lock(&record.with_extension("lock"));
    if let Ok(imported) = fs::read_to_string(&record) {
        assert_eq!(imported, digest, "the shared cluster has another image called {name}: choose a new name");
    } else {
        import();
        fs::write(record, digest).expect("the temp dir is writable");
    }
}

fn lock(path: &Path) -> File {
    let file = File::create(path).expect("a lock file");
    file.lock().expect("a lock");
    file
}
