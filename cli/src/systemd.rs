//! Talks to systemd when it has started this process as a service with `Type=notify` (see `sd_notify(3)`).

use std::{
    os::{
        linux::net::SocketAddrExt as _,
        unix::{
            ffi::OsStrExt as _,
            net::{SocketAddr, UnixDatagram},
        },
    },
    time::Duration,
};

use tokio::process::Command;

/// The variable with systemd's socket. Children must not inherit it: `runc` would wait for each container to be ready.
pub const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Lets units start that are ordered after this one.
pub fn ready() {
    notify("READY=1\nSTATUS=");
}

/// Sets the line that `systemctl status` shows.
pub fn status(text: &str) {
    notify(&format!("STATUS={}", text.replace('\n', " ")));
}

/// Keeps systemd from killing this process for that long.
pub fn stopping_within(time: Duration) {
    notify(&format!("STOPPING=1\nEXTEND_TIMEOUT_USEC={}", time.as_micros()));
}

/// Whether systemd stops this service because the host shuts down, or for a user's service, because its manager exits.
pub async fn is_shutting_down() -> bool {
    if std::env::var_os(NOTIFY_SOCKET).is_none() {
        return false;
    }
    // Only the manager of a user sets this variable.
    let manager = if std::env::var_os("MANAGERPID").is_some() { "--user" } else { "--system" };
    let mut query = Command::new("systemctl");
    query.args([manager, "is-system-running"]).env_remove(NOTIFY_SOCKET).kill_on_drop(true);
    let output = tokio::time::timeout(QUERY_TIMEOUT, query.output()).await;
    output.is_ok_and(|output| output.is_ok_and(|output| output.stdout.trim_ascii() == b"stopping"))
}

fn notify(message: &str) {
    let Some(name) = std::env::var_os(NOTIFY_SOCKET) else { return };
    let address = match name.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(&name),
    };
    let sent =
        address.and_then(|address| UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address));
    if let Err(error) = sent {
        tracing::warn!(%error, "systemd cannot be notified");
    }
}
