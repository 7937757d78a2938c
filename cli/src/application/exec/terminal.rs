//! The user's terminal, while a remote command controls it.

use std::io::{self, IsTerminal as _};

use futures::{Stream, StreamExt as _, stream};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use crate::stdin;

/// Passes all keys through, also Ctrl-C, until it is dropped.
pub struct RawMode {
    normal: Termios,
}

impl RawMode {
    pub fn enter() -> io::Result<Self> {
        let normal = tcgetattr(io::stdin())?;
        let mut raw = normal.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        Ok(Self { normal })
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // This fails only if the terminal is gone.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.normal);
    }
}

/// Whether no stream is redirected. A remote terminal changes line ends, and merges the error output into the output.
pub fn is_interactive() -> bool {
    io::stdin().is_terminal()
        && io::stdout().is_terminal()
        && io::stderr().is_terminal()
        && stdin::is_readable()
}

/// The size as the protocol's JSON: now, and after each change.
pub fn sizes() -> io::Result<impl Stream<Item = String>> {
    let mut changes = signal(SignalKind::window_change())?;
    let times = stream::iter([()]).chain(stream::poll_fn(move |context| changes.poll_recv(context)));
    Ok(times.filter_map(|()| async {
        let size = tcgetwinsize(io::stdout()).ok()?;
        Some(json!({ "Width": size.ws_col, "Height": size.ws_row }).to_string())
    }))
}
