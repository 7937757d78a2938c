//! Declares what a test needs from its host, and skips the test visibly where that is missing.
//!
//! Rust's test harness cannot skip at run time. So a skipped test adds a line to the file that `NARU_SKIPPED` names, and
//! exits its process; the gate prints that file last. With `CI=true`, or where nobody collects the list, it fails.
//!
//! A test with any such need belongs to `make test-system`. In the tier of `make test`, declaring one fails, also as root.
//!
//! Declare needs first in a test: a skip runs no destructors.

use std::{env, fs, io::Write as _, path::Path};

mod addresses;
mod mutations;

pub use addresses::{closed_port, loopback_range};
pub use mutations::mutations;

/// Fails the running test in the tier of `make test`, because it needs `what`.
pub fn system_tier(what: &str) {
    assert!(
        !env::var("NEXTEST_PROFILE").is_ok_and(|profile| profile == "default"),
        "this test needs {what}, so it belongs to `make test-system`: move it into a module named `system`"
    );
}

/// Skips the running test, which needs `what`.
pub fn skip(what: &str) -> ! {
    assert!(
        env::var("NEXTEST_EXECUTION_MODE").is_ok_and(|mode| mode == "process-per-test"),
        "this test needs {what}"
    );
    record(&format!("needs {what}"));
    std::process::exit(0)
}

/// Reports that the running test continues without some checks, which need `what`.
///
/// Call [`system_tier`] as well, on every host: otherwise only a host that lacks `what` notices the wrong tier.
pub fn skip_checks(what: &str) {
    record(&format!("needs {what} for some of its checks"));
}

fn record(reason: &str) {
    system_tier(reason.trim_start_matches("needs "));
    let is_ci = env::var("CI").is_ok_and(|value| value == "true");
    let Some(list) = env::var_os("NARU_SKIPPED").filter(|_| !is_ci) else { panic!("this test {reason}") };
    let package = env::var("CARGO_PKG_NAME").unwrap_or_default();
    let line = format!("{reason}\t{package} {}\n", std::thread::current().name().unwrap_or_default());
    // One write, because other tests append at the same time.
    let list = fs::File::options().create(true).append(true).open(list);
    list.and_then(|mut list| list.write_all(line.as_bytes())).expect("NARU_SKIPPED is writable");
}

/// Skips the test unless it runs as root.
pub fn root() {
    system_tier("root");
    if !rustix::process::geteuid().is_root() {
        skip("root");
    }
}

/// Skips the test unless it may listen on ports such as 53 and 80.
pub fn privileged_ports() {
    system_tier("ports below 1024");
    let first = fs::read_to_string("/proc/sys/net/ipv4/ip_unprivileged_port_start").unwrap_or_default();
    if first.trim() != "0" && !rustix::process::geteuid().is_root() {
        skip("ports below 1024 (root, or sysctl net.ipv4.ip_unprivileged_port_start=0)");
    }
}

/// Skips the test unless all of these programs are in `PATH`.
pub fn programs(names: &[&str]) {
    system_tier(&names.join(", "));
    let path = env::var_os("PATH").unwrap_or_default();
    for name in names {
        if !env::split_paths(&path).any(|dir| dir.join(name).is_file()) {
            skip(&format!("the program {name}"));
        }
    }
}

/// Skips the test unless this file or directory exists.
pub fn file(path: impl AsRef<Path>) {
    system_tier(&path.as_ref().display().to_string());
    if !path.as_ref().exists() {
        skip(&path.as_ref().display().to_string());
    }
}
