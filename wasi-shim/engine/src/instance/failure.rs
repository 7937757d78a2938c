//! Converts wasmtime's errors into the reason why a guest exited.

use std::time::Duration;

use naru_records::RequestFailure;
use wasmtime::{Error, Trap, WasmBacktrace};
use wasmtime_wasi::I32Exit;

use crate::limits::OutOfMemory;

/// The error that terminates a killed guest.
#[derive(Debug, thiserror::Error)]
#[error("the container was stopped")]
pub struct Killed;

/// The error that terminates a guest whose request has computed for longer than this limit.
#[derive(Debug, thiserror::Error)]
#[error("the request has used up its CPU time of {0:?}")]
pub struct OutOfCpuTime(pub Duration);

/// The result of a guest's call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Termination {
    /// The guest returned, or exited with this code.
    Exit(i32),
    /// The guest trapped, or a host function failed. With the backtrace.
    Trap(String),
    OutOfMemory(String),
    /// The guest was stopped while it waited.
    Stopped,
    Killed,
}

impl Termination {
    pub fn of(result: Result<i32, Error>) -> Self {
        match result {
            Ok(code) => Self::Exit(code),
            Err(error) => Self::of_error(&error),
        }
    }

    pub fn of_error(error: &Error) -> Self {
        if let Some(exit) = error.downcast_ref::<I32Exit>() {
            Self::Exit(exit.0)
        } else if error.is::<Killed>() {
            Self::Killed
        } else if let Some(oom) = error.downcast_ref::<OutOfMemory>() {
            Self::OutOfMemory(oom.to_string())
        } else {
            Self::Trap(describe(error))
        }
    }
}

/// The error of a guest's call, for the record of its request.
pub fn failure_of(error: &Error) -> RequestFailure {
    let cause = match error.downcast_ref::<Trap>() {
        Some(Trap::UnreachableCodeReached) => "unreachable",
        Some(Trap::StackOverflow) => "stack_overflow",
        Some(Trap::MemoryOutOfBounds | Trap::TableOutOfBounds | Trap::ArrayOutOfBounds) => "out_of_bounds",
        Some(Trap::IntegerOverflow | Trap::IntegerDivisionByZero | Trap::BadConversionToInteger) => {
            "arithmetic"
        }
        Some(_) => "other_trap",
        None if error.is::<OutOfMemory>() => "memory_limit",
        None if error.is::<OutOfCpuTime>() => "cpu_limit",
        None if error.is::<I32Exit>() => "exit",
        None if error.is::<Killed>() => "killed",
        None => "host_error",
    };
    let backtrace = error.downcast_ref::<WasmBacktrace>().map(ToString::to_string).unwrap_or_default();
    // The first line is a heading.
    let frames = backtrace.split_once('\n').map_or("", |(_, frames)| frames.trim_end());
    RequestFailure::new(cause, &error.root_cause().to_string(), frames)
}

/// Formats an error with its cause first, because status messages are often truncated after a few lines.
fn describe(error: &Error) -> String {
    let cause = error.root_cause().to_string();
    match error.downcast_ref::<WasmBacktrace>() {
        Some(backtrace) if !backtrace.frames().is_empty() => {
            format!("{cause}\n{}", backtrace.to_string().trim_matches('\n'))
        }
        _ => cause,
    }
}
