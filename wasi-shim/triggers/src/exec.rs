//! `kubectl exec`: runs a container's module a second time.
//!
//! Wasm containers contain no other programs. The module runs with other arguments in a new instance, with the
//! container's environment, mounts, network and limits. It stops with the container.

use naru_wasm_engine::{Environment, PipeReader, PipeWriter, Program, Stdin, Streams};
use tokio::io::DuplexStream;

use crate::{Container, command, lifecycle::Lifecycle};

/// A program that was started in a container. Dropping `container` kills it.
pub struct Exec {
    /// The program itself, to wait for its exit. Not the container in which it runs.
    pub container: Container,
    /// The writing end of the program's standard input. Dropping it closes the input.
    pub stdin: Option<DuplexStream>,
    pub stdout: PipeReader,
    pub stderr: PipeReader,
}

/// Why a program was not started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ExecError {
    #[error(
        "the container serves wasi:http and has no program to run: exec takes a module with _start or a component that \
         exports wasi:cli/run"
    )]
    NoProgram,
    #[error("the container does not run any more")]
    Exited,
    #[error(
        "no capacity for another wasm instance: the container has as many as it may, or the node is full"
    )]
    NoCapacity,
}

impl Container {
    /// Runs the module with `args`, of which the first is the program's name. Must be called in an async runtime.
    ///
    /// # Errors
    /// See [`ExecError`].
    pub fn exec(&self, args: Vec<String>, with_stdin: bool) -> Result<Exec, ExecError> {
        let container = self.lifecycle();
        // A service may export a command, too, as Python does for its tasks.
        let source = container.sources.first().ok_or(ExecError::NoProgram)?;
        let kind = source.module().kinds().find(|kind| kind.is_command()).ok_or(ExecError::NoProgram)?;
        if self.exit_status().is_some() {
            return Err(ExecError::Exited);
        }

        let (stdin, input) = with_stdin.then(Stdin::new).unzip();
        let (stdout, stderr) = (PipeWriter::default(), PipeWriter::default());
        let readers = (stdout.reader(), stderr.reader());
        let streams = Streams { stdin, output: Some((stdout, stderr)), is_log_shared: false };
        let Environment { context, capabilities, program, .. } = &*source.environment;
        let environment = Environment::new(
            context.clone(),
            capabilities.clone(),
            Program { args, ..program.clone() },
            streams,
        );
        let killed = environment.killed.clone();
        let mut source = source.with_environment(environment);
        source.kind = kind;
        let exec = Lifecycle::new(container.engine.clone(), context.clone(), vec![source], killed);
        if !command::start(&exec, &exec.sources[0]) {
            return Err(ExecError::NoCapacity);
        }
        Ok(Exec {
            container: Container::new(exec, None, None),
            stdin: input,
            stdout: readers.0,
            stderr: readers.1,
        })
    }
}
