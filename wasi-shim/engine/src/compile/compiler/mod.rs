//! Converts and compiles wasm files, and reads manifests, each in a process of its own.
//!
//! A few hundred bytes can make a compiler take all memory, and it cannot be interrupted. A process can: it gets limits
//! by the size of its file, and is killed at them. It has no files and no network, and what it sends has a bound.
//!
//! Not here: checking the machine code. It runs as the compiler has made it.

mod confinement; // The limits and privileges of the process.
mod process; // The compiler's side.
mod protocol;
mod queue;
mod reader; // Manifests.

use std::{
    ffi::OsString,
    io::{self, Read},
    os::{
        fd::OwnedFd,
        unix::{
            net::UnixStream,
            process::{CommandExt as _, ExitStatusExt as _},
        },
    },
    path::PathBuf,
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

pub use confinement::confine_process;
pub use process::run_compiler;
pub use protocol::CompileOptions;
pub(crate) use queue::BACKGROUND;
pub use reader::{ManifestQueue, ManifestReader};
use tokio_util::sync::CancellationToken;
use wasmtime::CacheStore as _;

use self::{
    protocol::{Channel, Job, JobError, ProcessLimits, Tag, Task},
    queue::{CompileQueue, Lane},
};
use super::{compiled::Code, extensions::Extensions, function_cache::FunctionCache, load_error::LoadError};

const MIB: u64 = 1 << 20;
/// The most threads of one compiler.
const MAX_THREADS: usize = 16;
/// A compiler's memory in bytes: for any file, for each thread, and for each byte of the file.
const MEMORY: (u64, u64, u64) = (256 * MIB, 16 * MIB, 96);
/// A compiler's CPU time in seconds: for any file, and for each mebibyte. Real files take about one per mebibyte.
const CPU_SECONDS: (u64, u64) = (30, 20);
/// A compiler may run for this multiple of its CPU time, since it gives way to guests.
const TIMEOUT_FACTOR: u32 = 10;
/// The size of the result in bytes: for any file, and for each byte of the file.
const OUTPUT: (u64, u64) = (32 * MIB, 24);
/// The bytes of compiled functions that are collected before they are written to their cache.
const FUNCTION_BATCH: usize = 32 << 20;

/// The queue and the function cache, which all engines of a process share.
pub struct Compiler {
    /// See [`EngineSettings::compiler`](crate::EngineSettings::compiler).
    command: Option<Vec<OsString>>,
    extensions: Extensions,
    queue: CompileQueue,
    functions: FunctionCache,
}

impl Compiler {
    pub fn new(command: Option<Vec<OsString>>, extensions: Extensions, function_cache: PathBuf) -> Self {
        Self {
            command,
            extensions,
            queue: CompileQueue::default(),
            functions: FunctionCache::new(function_cache),
        }
    }

    pub(crate) fn functions(&self) -> &FunctionCache {
        &self.functions
    }

    /// Turns a core module into a component. Blocks until it is the turn of `namespace`, and then until that is done.
    pub fn convert(&self, wasm: &[u8], namespace: &str) -> Result<Vec<u8>, LoadError> {
        self.run(Task::Convert, Lane::Conversion, wasm, namespace, None)
    }

    /// Checks the imports and exports of `wasm`, and compiles it. Blocks as [`Compiler::convert`] does.
    /// `cancelled` kills the compiler within a second.
    pub fn compile(
        &self,
        wasm: &[u8],
        options: CompileOptions,
        namespace: &str,
        cancelled: &CancellationToken,
    ) -> Result<Code, LoadError> {
        let code = self.run(
            Task::Compile(options),
            Lane::of(options.target.kind, wasm.len()),
            wasm,
            namespace,
            Some(cancelled.clone()),
        );
        self.functions.save();
        code.map(|bytes| Code { bytes })
    }

    fn run(
        &self,
        task: Task,
        lane: Lane,
        wasm: &[u8],
        namespace: &str,
        cancelled: Option<CancellationToken>,
    ) -> Result<Vec<u8>, LoadError> {
        let _turn = self.queue.wait(lane, wasm.len(), namespace);
        self.run_job(&Job { task, limits: limits(wasm.len() as u64, lane) }, wasm, cancelled)
    }

    fn run_job(
        &self,
        job: &Job,
        input: &[u8],
        cancelled: Option<CancellationToken>,
    ) -> Result<Vec<u8>, LoadError> {
        let cannot_start = |error| LoadError::Compiler(format!("it cannot be started: {error}"));
        let (ours, theirs) = UnixStream::pair().map_err(cannot_start)?;
        let child = self.start(theirs).map_err(cannot_start)?;
        let deadline = Instant::now() + Duration::from_secs(job.limits.cpu_seconds) * TIMEOUT_FACTOR;
        let peer = child.as_ref().map(|child| child.0.id());
        let mut channel = Channel::new(ours, Some(deadline), peer).cancelled_by(cancelled);
        match (self.exchange(&mut channel, job, input), child) {
            (Ok(result), _) => result.map_err(LoadError::from),
            (Err(error), Some(child)) => Err(child.explain(&error, &job.limits)),
            (Err(error), None) => Err(LoadError::Compiler(error.to_string())),
        }
    }

    fn start(&self, socket: UnixStream) -> io::Result<Option<CompilerProcess>> {
        let Some((program, args)) = self.command.as_deref().and_then(<[_]>::split_first) else {
            let extensions = self.extensions.clone();
            let serve = move || process::serve(socket, &extensions, |_| Ok(()));
            return thread::Builder::new().name("compiler".into()).spawn(serve).map(|_| None);
        };
        let mut command = Command::new(program);
        command.arg0("naru").args(args).env_clear().current_dir("/");
        // In its own process group, it is not interrupted by Ctrl-C before its pod is.
        command.process_group(0).stdin(OwnedFd::from(socket)).stdout(Stdio::null()).stderr(Stdio::piped());
        command.spawn().map(|child| Some(CompilerProcess(child)))
    }

    /// Sends the job, and serves the function cache until the result arrives.
    fn exchange(
        &self,
        channel: &mut Channel,
        job: &Job,
        wasm: &[u8],
    ) -> io::Result<Result<Vec<u8>, JobError>> {
        channel.send(Tag::Job, &[&serde_json::to_vec(job)?])?;
        channel.send(Tag::Wasm, &[wasm])?;
        let shares_functions = matches!(job.task, Task::Compile(options) if options.shares_functions);
        let mut unsaved = 0;
        loop {
            match channel.receive(job.limits.output_bytes)? {
                (Tag::GetFunction, key) if shares_functions => {
                    channel.send(Tag::Function, &[&self.functions.get(&key).unwrap_or_default()])?;
                }
                (Tag::PutFunction, entry) if shares_functions => {
                    let (key, code) = protocol::split_entry(&entry)?;
                    self.functions.insert(key, code.to_vec());
                    // An entry takes memory beyond its bytes.
                    unsaved += entry.len() + 128;
                    if unsaved > FUNCTION_BATCH {
                        self.functions.save();
                        unsaved = 0;
                    }
                }
                (Tag::Output, bytes) => return Ok(Ok(bytes)),
                (Tag::JobError, json) => return Ok(Err(JobError::parse(&json)?)),
                (tag, _) => return Err(io::Error::other(format!("it has sent an unexpected {tag:?}"))),
            }
        }
    }
}

fn limits(size: u64, lane: Lane) -> ProcessLimits {
    let threads = thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS);
    let memory = MEMORY.0 + MEMORY.1 * threads as u64 + MEMORY.2 * size;
    let host = rustix::system::sysinfo();
    ProcessLimits {
        threads,
        niceness: lane.niceness(),
        memory_bytes: memory.min(u64::from(host.mem_unit).saturating_mul(host.totalram)),
        cpu_seconds: CPU_SECONDS.0 + CPU_SECONDS.1 * size / MIB,
        output_bytes: OUTPUT.0 + OUTPUT.1 * size,
    }
}

/// A compiler that is killed when this is dropped.
struct CompilerProcess(Child);

impl CompilerProcess {
    /// Why the exchange with this process has ended with `error`.
    fn explain(mut self, error: &io::Error, limits: &ProcessLimits) -> LoadError {
        // A process that has closed its socket is exiting, and the signal does not change its status.
        let _ = self.0.kill();
        let status = self.0.wait().ok();
        let mut said = String::new();
        if let Some(stderr) = self.0.stderr.take() {
            let _ = stderr.take(500).read_to_string(&mut said);
        }
        let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
        if said.starts_with("memory allocation of") {
            return LoadError::CompilerLimit(format!("{} MiB of memory", limits.memory_bytes / MIB));
        }
        match status {
            Some(status) if status.signal() == Some(libc::SIGXCPU) => {
                LoadError::CompilerLimit(format!("{} s of CPU time", limits.cpu_seconds))
            }
            Some(status) if protocol::is_closed(error) => {
                LoadError::Compiler(format!("it has ended with {status} {said}").trim_end().to_owned())
            }
            _ => LoadError::Compiler(error.to_string()),
        }
    }
}

impl Drop for CompilerProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compile::{engine_config::Target, engine_kind::EngineKind};

    /// The error from a compiler that is this shell script.
    fn error_of(script: &str) -> String {
        let dir = tempfile::tempdir().unwrap();
        let command = ["/bin/sh", "-c", script].map(OsString::from).to_vec();
        let compiler = Compiler::new(Some(command), Extensions::default(), dir.path().join("functions"));
        let target = Target { kind: EngineKind::Standard, is_pooled: true };
        let options = CompileOptions { target, shares_functions: true, adds_spare_pages: false };
        compiler
            .compile(b"\0asm\x01\0\0\0", options, "a", &CancellationToken::new())
            .err()
            .unwrap()
            .to_string()
    }

    #[test]
    fn the_error_says_how_a_compiler_has_exited() {
        assert!(error_of("ulimit -c 0; kill -XCPU $$").contains("more than 30 s of CPU time"));
        assert!(error_of("echo no luck >&2; exit 3").ends_with("exit status: 3 no luck"));
    }

    #[test]
    fn a_frozen_compiler_is_killed() {
        assert!(error_of("kill -STOP $$").contains("stopped by a signal"));
    }

    #[test]
    fn a_compiler_that_sends_too_much_or_nonsense_is_killed() {
        let sends = |bytes: &str| error_of(&format!("printf '{bytes}' >&0; read line; read line"));
        assert!(sends(r"\005\377\377\377\377").contains("4294967295 bytes"));
        assert!(sends(r"\077\000\000\000\000").contains("unknown message"));
        assert!(sends(r"\004\001\000\000\000\377").contains("malformed"));
    }
}
