//! Runs work on a thread that has only some files. Threads and programs that it starts inherit that.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    thread,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use landlock::{
    ABI, Access as _, AccessFs, BitFlags, CompatLevel, Compatible as _, Ruleset, RulesetAttr as _,
    RulesetCreatedAttr as _, RulesetError, path_beneath_rules,
};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};
use tokio::sync::oneshot;

use super::{
    UnfitHost,
    hidden_paths::{Listener, VisiblePaths},
};
use crate::build::query;

/// The rights of later versions are restricted where the kernel knows them.
const REQUIRED: ABI = ABI::V1;
const WANTED: ABI = ABI::V5;
const TIME_LIMIT: Duration = Duration::from_secs(120);
/// Beside the files that Node.js has mapped: the loader's index, and the built-in modules that Debian keeps apart.
const NODE_FILES: [&str; 2] = ["/etc/ld.so.cache", "/usr/share/nodejs"];
/// Prints the path of Node.js, and then the files that it has mapped.
const LIST_FILES: &str =
    r"[process.execPath, ...new Set(fs.readFileSync('/proc/self/maps', 'utf8').match(/\/.*/g))].join('\n')";

/// The files of a thread. Without `has_network` it can create no socket.
#[derive(Clone)]
pub struct Confinement {
    /// No program in it can run.
    writable: PathBuf,
    readable: Vec<PathBuf>,
    executable: Vec<PathBuf>,
    has_network: bool,
}

impl Confinement {
    pub fn to(dir: &Path) -> Self {
        Self { writable: dir.into(), readable: Vec::new(), executable: Vec::new(), has_network: false }
    }

    /// For a package manager, which needs its settings and its registry. It can write only to `dir`.
    pub fn for_installer(dir: &Path) -> Self {
        Self { executable: vec!["/".into()], has_network: true, ..Self::to(dir) }
    }

    pub fn reading(mut self, dir: &Path) -> Self {
        self.readable.push(dir.into());
        self
    }

    /// Adds Node.js, and the programs in `tools`. Whole directories such as `/usr` would have the operator's files, too.
    pub async fn with_node(mut self, tools: PathBuf) -> anyhow::Result<Self> {
        let listed = query(Path::new("/"), "node", &["--print", LIST_FILES]).await;
        let files: Vec<_> =
            listed.context("cannot run `node`: install Node.js")?.lines().map(PathBuf::from).collect();
        let node = files.first().context("`node` does not name its file")?;
        let path = std::env::var_os("PATH").unwrap_or_default();
        ensure!(
            std::env::split_paths(&path)
                .any(|dir| dir.join("node").canonicalize().is_ok_and(|found| found == *node)),
            "`node` is a script that starts {}: put that directory on the PATH",
            node.display()
        );
        self.readable.extend(NODE_FILES.map(PathBuf::from));
        self.executable.extend(files.into_iter().chain([tools]));
        Ok(self)
    }

    /// Dropping the future stops the work's programs, and its access to files.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl AsyncFnOnce() -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let (confinement, (mut sender, receiver)) = (self.clone(), oneshot::channel());
        let visible = Revoking(Arc::new(VisiblePaths::new(self.rules().map(|(path, _)| path))));
        spawn_with_listener(visible.0.clone(), move |listener| {
            let entered = confinement.enter().map(|own| _ = listener.set(own));
            _ = listener.set(None);
            // The runtime comes second, so that its threads are confined, too.
            let runtime = entered
                .context(UnfitHost)
                .and_then(|()| Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?));
            let outcome = runtime.and_then(|runtime| {
                runtime.block_on(async {
                    tokio::select! {
                        outcome = work() => outcome,
                        () = sender.closed() => anyhow::bail!("interrupted"),
                    }
                })
            });
            _ = sender.send(outcome);
        });
        let outcome = tokio::time::timeout(TIME_LIMIT, receiver).await;
        outcome.with_context(|| {
            format!("a step takes more than {} s: make the project smaller", TIME_LIMIT.as_secs())
        })??
    }

    fn rules(&self) -> impl Iterator<Item = (&Path, BitFlags<AccessFs>)> {
        let (all, read) = (AccessFs::from_all(WANTED), AccessFs::ReadFile | AccessFs::ReadDir);
        let readable = self.readable.iter().map(move |path| (path.as_path(), read));
        let executable = self.executable.iter().map(move |path| (path.as_path(), read | AccessFs::Execute));
        let writable =
            [self.writable.as_path(), Path::new("/dev/null")].map(|path| (path, all & !AccessFs::Execute));
        readable.chain(executable).chain(writable)
    }

    fn enter(&self) -> anyhow::Result<Option<Listener>> {
        restrict(self.rules()).context("it needs Linux 5.13 or later, with Landlock")?;
        if self.has_network {
            return Ok(None);
        }
        forbid_sockets().context("it needs seccomp")?;
        Listener::intercept()
            .map(Some)
            .context("it needs seccomp's notifications, which no container may take")
    }
}

struct Revoking(Arc<VisiblePaths>);

impl Drop for Revoking {
    fn drop(&mut self) {
        self.0.revoke();
    }
}

/// Runs `work` on a new thread, which must first set its listener. The thread that serves it starts the other, so it has done
/// all that needs the heap before a lookup can wait for it.
fn spawn_with_listener(
    visible: Arc<VisiblePaths>,
    work: impl FnOnce(&OnceLock<Option<Listener>>) + Send + 'static,
) {
    thread::spawn(move || {
        let listener = OnceLock::new();
        thread::scope(|scope| {
            let _worker = scope.spawn(|| work(&listener));
            if let Some(listener) = listener.wait() {
                listener.serve(&visible);
            }
        });
    });
}

/// Denies the calling thread all files outside `dir`.
pub fn restrict_to_dir(dir: &Path) -> io::Result<()> {
    restrict([(dir, AccessFs::from_all(WANTED))].into_iter()).map_err(io::Error::other)
}

/// Paths that do not exist are left out.
fn restrict<'a>(rules: impl Iterator<Item = (&'a Path, BitFlags<AccessFs>)>) -> Result<(), RulesetError> {
    Ruleset::default()
        .set_compatibility(CompatLevel::HardRequirement)
        .handle_access(AccessFs::from_all(REQUIRED))?
        .set_compatibility(CompatLevel::BestEffort)
        .handle_access(AccessFs::from_all(WANTED))?
        .create()?
        .add_rules(rules.flat_map(|(path, rights)| path_beneath_rules([path], rights)))?
        .restrict_self()
        .map(drop)
}

fn forbid_sockets() -> anyhow::Result<()> {
    let calls = BTreeMap::from([libc::SYS_socket, libc::SYS_io_uring_setup].map(|call| (call, Vec::new())));
    let denied = SeccompAction::Errno(libc::EPERM.cast_unsigned());
    let filter = SeccompFilter::new(calls, SeccompAction::Allow, denied, std::env::consts::ARCH.try_into()?)?;
    Ok(seccompiler::apply_filter(&BpfProgram::try_from(filter)?)?)
}
