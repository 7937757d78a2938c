//! The smallest program that containers can have as a monitor.

use std::process::ExitCode;

fn main() -> ExitCode {
    match std::env::args_os().next_back() {
        Some(dir) => naru_linux_containers::monitor::run(dir.as_ref()),
        None => ExitCode::FAILURE,
    }
}
