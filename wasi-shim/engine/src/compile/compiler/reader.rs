//! Reads manifests in the process that otherwise compiles.
//!
//! Manifests have a queue of their own, so no wasm file waits for one. Unlike machine code, the result serves one container
//! only: a caller that gives up leaves the queue, or has its process killed.

use std::{io, sync::Arc};

use naru_shares::PerNamespace;
use tokio::sync::{Mutex, OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{
    Compiler, MIB,
    protocol::{Job, ProcessLimits, Task},
};
use crate::compile::load_error::LoadError;

/// The number of namespaces whose manifests are read at the same time.
const WIDTH: usize = 2;
/// The memory includes 128 MiB for the stack of a parser. Real manifests take milliseconds.
const LIMITS: ProcessLimits = ProcessLimits {
    threads: 1,
    niceness: 0,
    memory_bytes: 512 * MIB,
    cpu_seconds: 10,
    output_bytes: 48 * MIB,
};

/// Serves one container of a namespace at a time. Only that one waits for a permit, so namespaces take turns.
pub struct ManifestQueue {
    namespaces: PerNamespace<Mutex<()>>,
    permits: Arc<Semaphore>,
}

/// A container's turn to have its manifest read. The next one starts when this is dropped.
pub struct ManifestReader {
    compiler: Arc<Compiler>,
    cancelled: CancellationToken,
    _permit: OwnedSemaphorePermit,
    _namespace_turn: OwnedMutexGuard<()>,
}

impl Default for ManifestQueue {
    fn default() -> Self {
        Self { namespaces: PerNamespace::new(), permits: Arc::new(Semaphore::new(WIDTH)) }
    }
}

impl ManifestQueue {
    /// Waits for the turn of `namespace`. Dropping the guard makes all reads fail within a second.
    pub async fn wait(&self, compiler: Arc<Compiler>, namespace: &str) -> (ManifestReader, DropGuard) {
        let namespace_turn = self.namespaces.get_or_insert_with(namespace, Mutex::default).lock_owned().await;
        let permit = self.permits.clone().acquire_owned().await.expect("never closed");
        let cancelled = CancellationToken::new();
        let guard = cancelled.clone().drop_guard();
        (ManifestReader { compiler, cancelled, _permit: permit, _namespace_turn: namespace_turn }, guard)
    }
}

impl ManifestReader {
    /// Passes `request` to the function of [`Extensions::with_manifest_reader`](crate::Extensions::with_manifest_reader),
    /// in a new confined process. The response is hostile. Blocks.
    ///
    /// # Errors
    /// A user-facing message: the process has reached a limit or has failed, or the caller has given up.
    pub fn read(&self, request: &[u8]) -> io::Result<Vec<u8>> {
        let job = Job { task: Task::ReadManifest, limits: LIMITS };
        let describe = |error| match error {
            LoadError::CompilerLimit(limit) => {
                format!(
                    "reading its manifest takes more than {limit}: use fewer files, or simpler patterns for them"
                )
            }
            other => format!("cannot read its manifest: {other}"),
        };
        let response = self.compiler.run_job(&job, request, Some(self.cancelled.clone()));
        response.map_err(describe).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use std::{ffi::OsString, path::Path, pin::pin};

    use futures::{FutureExt as _, poll};

    use super::*;
    use crate::compile::extensions::Extensions;

    /// A compiler that is this shell script.
    fn compiler(script: &str, dir: &Path) -> Arc<Compiler> {
        let command = ["/bin/sh", "-c", script].map(OsString::from).to_vec();
        Arc::new(Compiler::new(Some(command), Extensions::default(), dir.join("functions")))
    }

    #[tokio::test]
    async fn a_namespace_has_one_turn_at_a_time_and_then_goes_to_the_back() {
        let (dir, queue) = (tempfile::tempdir().unwrap(), ManifestQueue::default());
        let compiler = compiler(":", dir.path());
        let wait = |namespace: &'static str| queue.wait(compiler.clone(), namespace);
        let first = wait("a").await;
        let mut second = pin!(wait("a"));
        assert!(poll!(&mut second).is_pending());
        let _turn_b = wait("b").now_or_never().expect("the second manifest of a takes no permit");
        let mut turn_c = pin!(wait("c"));
        assert!(poll!(&mut turn_c).is_pending());
        drop(first);
        assert!(poll!(&mut second).is_pending());
        drop(turn_c.await);
        drop(second.await);
    }

    #[tokio::test]
    async fn a_process_is_killed_at_its_limit_or_when_its_caller_gives_up() {
        let (dir, queue) = (tempfile::tempdir().unwrap(), ManifestQueue::default());
        let (reader, _guard) = queue.wait(compiler("ulimit -c 0; kill -XCPU $$", dir.path()), "a").await;
        assert!(
            reader
                .read(b"")
                .unwrap_err()
                .to_string()
                .contains("its manifest takes more than 10 s of CPU time")
        );

        let (reader, guard) = queue.wait(compiler("while :; do :; done", dir.path()), "b").await;
        let reading = std::thread::spawn(move || reader.read(b""));
        drop(guard);
        assert!(reading.join().unwrap().unwrap_err().to_string().contains("was cancelled"));
    }
}
