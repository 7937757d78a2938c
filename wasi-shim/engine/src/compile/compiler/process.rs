//! What a compiler does: it reads one job from its socket, and replies.

use std::{
    borrow::Cow,
    fmt, io,
    os::{fd::AsFd as _, unix::net::UnixStream},
    sync::Arc,
};

use parking_lot::Mutex;
use wasmtime::CacheStore;

use super::{
    confinement,
    protocol::{Channel, CompileOptions, Job, JobError, ProcessLimits, Tag, Task},
};
use crate::compile::{
    binary::Binary, compile_cost, compiled::Compiled, engine_config, engine_kind::EngineKind,
    extensions::Extensions, load_error::LoadError, spare_pages,
};

/// The main function of a compiler's process, whose standard input is the socket to the runtime. Must be called before
/// the process has other threads. `extensions` must be those of the runtime's engine. Without `has_seccomp`, the process has its
/// limits, but no filter of system calls.
///
/// # Errors
/// The process cannot be confined, or the runtime is gone. Faults of the file are sent to the runtime.
pub fn run_compiler(extensions: &Extensions, has_seccomp: bool) -> io::Result<()> {
    serve(io::stdin().as_fd().try_clone_to_owned()?.into(), extensions, |limits| {
        confinement::enter(limits, has_seccomp)
    })
}

pub fn serve(
    socket: UnixStream,
    extensions: &Extensions,
    confine: impl FnOnce(&ProcessLimits) -> io::Result<()>,
) -> io::Result<()> {
    let mut channel = Channel::new(socket, None, None);
    let job: Job = serde_json::from_slice(&channel.receive(u64::MAX)?.1)?;
    confine(&job.limits)?;
    let (_, wasm) = channel.receive(u64::MAX)?;
    let runtime = Arc::new(Runtime(Mutex::new(channel)));
    let threads = rayon::ThreadPoolBuilder::new().num_threads(job.limits.threads);
    let threads =
        threads.thread_name(|number| format!("compiler-{number}")).build().map_err(io::Error::other)?;
    let result = threads.install(|| work(&job, wasm, extensions, &runtime));
    let mut channel = runtime.0.lock();
    match result {
        Ok(output) => channel.send(Tag::Output, &[&output]),
        Err(error) => channel.send(Tag::JobError, &[&serde_json::to_vec(&JobError::from(error))?]),
    }
}

fn work(
    job: &Job,
    wasm: Vec<u8>,
    extensions: &Extensions,
    runtime: &Arc<Runtime>,
) -> Result<Vec<u8>, LoadError> {
    let output = match job.task {
        Task::ReadManifest => extensions.read_manifest(&wasm)?,
        Task::Convert => extensions.convert(&wasm)?,
        Task::Compile(CompileOptions { target, shares_functions, adds_spare_pages }) => {
            let binary = Binary::new(wasm)?;
            compile_cost::check(binary.wasm())?;
            let failed = |error| LoadError::Invalid(format!("it cannot be checked: {error:#}"));
            let mut config = engine_config::code(target);
            if shares_functions && target.kind != EngineKind::Baseline {
                config.enable_incremental_compilation(runtime.clone()).map_err(failed)?;
            }
            let engine = wasmtime::Engine::new(&config).map_err(failed)?;
            extensions.linkers(&engine, target.kind.is_concurrent()).map_err(failed)?.check(&binary)?;
            let rewritten = if adds_spare_pages { spare_pages::add(&binary) } else { None };
            Compiled::compile(&engine, &rewritten.unwrap_or(binary))?.bytes
        }
    };
    if output.len() as u64 > job.limits.output_bytes {
        return Err(LoadError::CompilerLimit(format!("{} MiB of output", job.limits.output_bytes >> 20)));
    }
    Ok(output)
}

/// The runtime, which has the function cache.
struct Runtime(Mutex<Channel>);

impl CacheStore for Runtime {
    fn get(&self, key: &[u8]) -> Option<Cow<'_, [u8]>> {
        let mut channel = self.0.lock();
        channel.send(Tag::GetFunction, &[key]).ok()?;
        let (_, code) = channel.receive(u64::MAX).ok()?;
        (!code.is_empty()).then_some(Cow::Owned(code))
    }

    fn insert(&self, key: &[u8], code: Vec<u8>) -> bool {
        let Ok(length) = u8::try_from(key.len()) else { return false };
        self.0.lock().send(Tag::PutFunction, &[&[length], key, &code]).is_ok()
    }
}

impl fmt::Debug for Runtime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Runtime").finish_non_exhaustive()
    }
}
