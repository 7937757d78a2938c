//! A command that runs until Ctrl-C, such as `naru run` and `naru dev`.

use std::process::{Child, Command, Stdio};

use rustix::process::Signal;
use tempfile::NamedTempFile;

use crate::{DEADLINE, eventually_within, signal};

/// A running command, which is stopped when the test ends.
pub struct Foreground {
    child: Child,
    /// Standard output and standard error, as in a terminal.
    terminal: NamedTempFile,
    /// The bytes of the output that earlier waits have passed.
    seen: usize,
    /// The time that each wait may take.
    pub deadline: std::time::Duration,
}

impl Foreground {
    pub fn start(command: &mut Command) -> Self {
        let terminal = NamedTempFile::new().expect("a temp file");
        let output = || terminal.as_file().try_clone().expect("a descriptor");
        let child =
            command.stdin(Stdio::null()).stdout(output()).stderr(output()).spawn().expect("it starts");
        Self { child, terminal, seen: 0, deadline: DEADLINE }
    }

    /// All that the command has printed.
    pub fn output(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.terminal.path()).expect("the output")).into_owned()
    }

    /// Waits for the next line with `text`, and returns the rest of that line.
    pub async fn prints(&mut self, text: &str) -> String {
        eventually_within(self.deadline, &format!("the command prints {text:?}"), async || {
            let (exited, output) = (self.child.try_wait().expect("a status"), self.output());
            let found = output[self.seen..].split_once(text).and_then(|(_, rest)| rest.split_once('\n'));
            let Some((line, rest)) = found else {
                assert!(exited.is_none(), "the command has exited before it printed {text:?}:\n{output}");
                return Err(output);
            };
            self.seen = output.len() - rest.len();
            Ok(line.to_owned())
        })
        .await
    }

    /// Waits until the next version of the program responds, and returns its `localhost:PORT`.
    pub async fn address(&mut self) -> String {
        self.prints(" responds on http://").await
    }

    /// Waits until the command exits by itself.
    pub async fn exits(&mut self) {
        let exited = async || self.child.try_wait().expect("a status").ok_or_else(|| self.output());
        eventually_within(DEADLINE, "the command exits", exited).await;
    }

    /// Stops the command like Ctrl-C under a wrapper that forwards the process group's signal, so that it arrives
    /// twice. Returns the exit code.
    pub fn stop(&mut self) -> Option<i32> {
        signal(self.child.id(), Signal::INT);
        std::thread::sleep(std::time::Duration::from_millis(20));
        signal(self.child.id(), Signal::INT);
        self.child.wait().expect("a status").code()
    }
}

impl Drop for Foreground {
    fn drop(&mut self) {
        if self.child.try_wait().is_ok_and(|exited| exited.is_none()) {
            signal(self.child.id(), Signal::TERM);
            let _ = self.child.wait();
        }
        if std::thread::panicking() {
            eprintln!("--- output of the command:\n{}", self.output());
        }
    }
}
