//! Refuses a deployment that would look for another server in its own pod, or that lacks its address.

use anyhow::{bail, ensure};

use super::{Inputs, Target, merge::Merged};
use crate::advice::local_servers::is_local_url;

pub(super) fn check(merged: &Merged, inputs: &Inputs, target: &Target<'_>) -> anyhow::Result<()> {
    // A session reaches the laptop's localhost, and a patch may add the server, or a proxy for it, to the pod.
    if target.existing.is_none() || merged.spec.version.pod_template_patch.is_some() {
        return Ok(());
    }
    let application = &target.name.name;
    let is_set = |name: &String| {
        merged.spec.version.env.contains_key(name)
            || inputs.secrets.contains_key(name)
            || target.named_secret_with(name).is_some()
            || (target.has_secret(name) && !merged.removed_secrets.contains(name))
    };
    for name in &inputs.address_secrets {
        ensure!(
            is_set(name),
            "the Hyperdrive binding {name} needs the address of its database: give \
             --secret {name}=postgres://USER:PASSWORD@HOST/DATABASE, or such a URL with mysql://"
        );
        ensure!(
            !inputs.secrets.get(name).is_some_and(|url| is_local_url(url)),
            "the secret {name} names localhost, which in a cluster is the pod of {application}: give the server's host"
        );
    }
    if let Some(protocol) = &inputs.local_servers.confined_protocol {
        bail!(
            "{application} may use {protocol} only on localhost, which in a cluster is its own pod: put the server's host \
             into the manifest's `allowed_outbound_hosts`, and into the address that the component connects to; or remove \
             the entry if it is not used"
        );
    }
    if let Some(key) = &inputs.local_servers.fixed_key {
        bail!(
            "{key:?} in the manifest of {application} names a server on localhost, which in a cluster is its own pod: put \
             the server's host there, or remove the key and give --secret {}=URL",
            key.to_ascii_uppercase().escape_debug()
        );
    }
    let ports = &inputs.local_servers.confined_http_ports;
    if let Some(port) = ports.first() {
        ensure!(
            merged.spec.version.port.is_some_and(|own| ports.contains(&own)),
            "{application} may send HTTP only to localhost, which in a cluster is its own pod: if it calls itself, give \
             --port {port}; otherwise put the server's host into the manifest's `allowed_outbound_hosts`, and into its URLs"
        );
    }
    let unset = inputs.local_servers.variables.iter();
    let unset = unset.filter(|name| !is_set(name) && !is_set(&format!("SPIN_VARIABLE_{name}")));
    let flags: Vec<_> = unset.map(|name| format!("--secret {name}=URL")).collect();
    ensure!(
        flags.is_empty(),
        "by default, {application} uses a server on localhost, which in a cluster is its own pod: give {}",
        flags.join(" ")
    );
    Ok(())
}
