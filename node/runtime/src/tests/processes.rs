//! Lets the test binary be the runtime's worker and compiler, as `naru` is.
//!
//! These processes confine themselves while they have one thread, and use their standard streams as sockets. So they cannot
//! be tests themselves, and take over before the harness starts.

use nix::libc;

#[allow(unsafe_code, reason = "the C runtime calls the functions in this section before `main`")]
#[unsafe(link_section = ".init_array")]
#[used]
static BEFORE_MAIN: extern "C" fn() = take_over;

#[allow(unsafe_code, reason = "Rust's own start-up code has not ignored SIGPIPE yet")]
extern "C" fn take_over() {
    let line = std::fs::read_to_string("/proc/self/cmdline").unwrap_or_default();
    // The runtime names its children `naru`, which no test binary is called.
    let Some(args) = line.strip_prefix("naru\0") else { return };
    // SAFETY: this installs no handler.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_IGN) };
    let served = match args.split_terminator('\0').collect::<Vec<_>>()[..] {
        ["worker", settings] => naru_worker::run_worker(settings),
        ["scripted-worker", socket, settings] => super::scripted_worker::run(socket, settings),
        ["wasm-compiler"] => naru_wasi_shim::run_compiler(true),
        _ => Err(std::io::Error::other(format!("unknown arguments {args:?}"))),
    };
    std::process::exit(served.inspect_err(|error| eprintln!("{error}")).is_err().into())
}
