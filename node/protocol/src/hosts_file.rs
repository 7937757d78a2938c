//! The text of a pod's `/etc/hosts`, as the kubelet writes it. The agent writes the file for pods with further names, and
//! the runtime for all others.

use std::fmt::{Display, Write as _};

const LOCAL: &str = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\nfe00::0\tip6-localnet\n\
                     fe00::0\tip6-mcastprefix\nfe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n";

/// The file of a pod with its own addresses. `names` are separated by tabs.
pub fn of_pod(addresses: impl IntoIterator<Item = impl Display>, names: &str) -> String {
    let mut text = format!("# Kubernetes-managed hosts file.\n{LOCAL}");
    for address in addresses {
        let _ = writeln!(text, "{address}\t{names}");
    }
    text
}

/// The file of a pod with `hostNetwork`: a copy of the host's.
pub fn of_host() -> String {
    let text = std::fs::read_to_string("/etc/hosts").unwrap_or_else(|_| LOCAL.into());
    format!("# Kubernetes-managed hosts file (host network).\n{text}")
}
