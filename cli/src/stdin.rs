//! Reads this process's standard input without blocking its exit.

use std::io::{ErrorKind, IsTerminal as _, Read as _};

use tokio::sync::mpsc;

/// The most bytes of one read.
pub const CHUNK: usize = 32 << 10;

/// Whether standard input can be read. The kernel stops a background job (`naru run … &`) that reads its terminal.
pub fn is_readable() -> bool {
    let stat = || std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    !std::io::stdin().is_terminal() || is_in_foreground(&stat())
}

/// Whether the process group in `/proc/self/stat` is that which owns the terminal.
fn is_in_foreground(stat: &str) -> bool {
    // `PID (NAME) STATE PPID PGRP SESSION TTY TPGID …`
    let fields: Vec<_> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    matches!(fields[..], [_, _, group, _, _, foreground, ..] if group == foreground)
}

/// The input, until its end or an error. It is read by a thread that nothing joins, as a read cannot be cancelled.
pub fn chunks() -> mpsc::Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut buffer = vec![0; CHUNK];
        loop {
            match std::io::stdin().read(&mut buffer) {
                Ok(length @ 1..) if sender.blocking_send(buffer[..length].to_vec()).is_ok() => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                _ => return,
            }
        }
    });
    receiver
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_background_job_does_not_own_the_terminal() {
        assert!(is_in_foreground("71 (na) ru) S 60 71 60 34816 71 4194304"));
        assert!(!is_in_foreground("71 (naru) S 60 71 60 34816 60 4194304"));
    }
}
