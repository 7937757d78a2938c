//! The process beside each container, which outlives the one that created it.
//!
//! It is a single thread without async code, to be small: there is one for each container of a node. Helpers for
//! namespaces are the same program in another role.

mod container; // Monitors one container.
mod init; // The init process of a shared PID namespace.
mod log; // The container's log file.

use std::{io::Write, path::Path, process::ExitCode};

use serde::{Deserialize, Serialize};

use crate::{dir, namespaces, protocol::Reply};

/// A monitor's job, as stored in its directory.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Role {
    Container(container::Settings),
    Namespaces(namespaces::Order),
    Init,
}

pub(crate) use container::Settings as ContainerSettings;

/// Does the work of a `container-monitor`, and returns when it is done. `dir` is the argument of that command.
///
/// *Assumptions:* no other thread runs, and standard output was not written to.
pub fn run(dir: &Path) -> ExitCode {
    // A signal to the terminal or process group of the creator must not reach the container.
    let _ = rustix::process::setsid();
    let role = std::env::set_current_dir(dir).and_then(|()| dir::read_json(Path::new("."), dir::ROLE));
    match role {
        Ok(Some(Role::Container(settings))) => container::run(settings),
        Ok(Some(Role::Namespaces(order))) => match namespaces::make(&order) {
            Ok(()) => report(&Reply::Done),
            Err(error) => report(&Reply::Failed(error.to_reason())),
        },
        Ok(Some(Role::Init)) => init::run(),
        Ok(None) => report(&Reply::Failed(format!("{} is not the directory of a container", dir.display()))),
        Err(error) => report(&Reply::Failed(format!("cannot read what to do in {}: {error}", dir.display()))),
    }
}

/// Reports the result to the creating process, which may have exited already.
fn report(reply: &Reply) -> ExitCode {
    let mut line = serde_json::to_vec(reply).expect("replies are plain data");
    line.push(b'\n');
    let mut output = std::io::stdout().lock();
    let _ = output.write_all(&line).and_then(|()| output.flush());
    if matches!(reply, Reply::Done) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
