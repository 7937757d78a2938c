//! `/etc/hosts` for pods with names that DNS does not give them: host aliases, and the full name of a pod with a
//! subdomain, by which it must find itself before it is ready.
//!
//! Other pods get no such file: the runtime resolves their own name and `localhost`, and most containers could not even
//! read it.

use std::{fs, path::Path};

use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::Container;
use naru_protocol::hosts_file;

use super::field_path::Addresses;
use crate::{container_config, pod::PodView};

const PATH: &str = "/etc/hosts";

/// Writes the pod's hosts `file` and mounts it, unless the container mounts its own `/etc/hosts`.
///
/// # Errors
/// A text for `CreateContainerConfigError`.
pub fn mount(
    pod: &PodView,
    container: &Container,
    addresses: &Addresses,
    cluster_domain: &str,
    file: &Path,
) -> Result<Option<cri::Mount>, String> {
    let has_own = container.volume_mounts.iter().flatten().any(|mount| mount.mount_path == PATH);
    let Some(text) = content(pod, addresses, cluster_domain).filter(|_| !has_own) else { return Ok(None) };
    let write = || {
        file.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(file, text)
    };
    write().map_err(|error| format!("cannot write the pod's hosts file: {error}"))?;
    let (container_path, host_path) = (PATH.into(), file.display().to_string());
    Ok(Some(cri::Mount { container_path, host_path, ..Default::default() }))
}

fn content(pod: &PodView, addresses: &Addresses, cluster_domain: &str) -> Option<String> {
    let spec = pod.spec();
    let aliases = spec.host_aliases.as_deref().unwrap_or_default();
    let full = container_config::full_hostname(pod, cluster_domain).filter(|_| !pod.is_host_network());
    if aliases.is_empty() && full.is_none() {
        return None;
    }
    let mut text = if pod.is_host_network() {
        hosts_file::of_host()
    } else {
        let host = container_config::hostname(pod);
        let names = full.map(|full| full + "\t").unwrap_or_default() + &host;
        hosts_file::of_pod(&addresses.pod_ips, &names)
    };
    if !aliases.is_empty() {
        text.push_str("\n# Entries added by HostAliases.\n");
    }
    text.extend(aliases.iter().map(|alias| {
        let names = alias.hostnames.as_deref().unwrap_or_default();
        line(&alias.ip, &names.join("\t"))
    }));
    Some(text)
}

fn line(address: &str, names: &str) -> String {
    format!("{address}\t{names}\n")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;
    use crate::fakes::TempDir;

    /// The hosts file for a pod with this spec, without the `localhost` lines.
    fn hosts(mut spec: Value) -> Option<String> {
        spec["containers"] = json!([{ "name": "c" }]);
        let pod = json!({ "metadata": { "name": "db-0", "namespace": "shop", "uid": "u" }, "spec": spec });
        let pod = PodView::new(Arc::new(serde_json::from_value(pod).unwrap())).unwrap();
        let addresses = Addresses { pod_ips: vec!["127.5.0.2".into()], host_ips: vec![] };
        let dir = TempDir::new().unwrap();
        let file = dir.path().join("u/etc-hosts");
        let mut container = pod.containers()[0].clone();
        let mount = mount(&pod, &container, &addresses, "cluster.local", &file).unwrap()?;
        assert_eq!((mount.container_path.as_str(), mount.readonly), ("/etc/hosts", false));
        let text = fs::read_to_string(mount.host_path).unwrap();
        let own = json!([{ "name": "v", "mountPath": "/etc/hosts" }]);
        container.volume_mounts = serde_json::from_value(own).unwrap();
        assert_eq!(super::mount(&pod, &container, &addresses, "cluster.local", &file), Ok(None));
        Some(text.split_once("ip6-allrouters\n").map_or(text.clone(), |(_, rest)| rest.to_owned()))
    }

    #[test]
    fn the_hosts_file_has_the_pods_full_name_and_its_aliases() {
        assert_eq!(hosts(json!({})), None);
        let own = "127.5.0.2\tdb-0.db.shop.svc.cluster.local\tdb-0\n";
        assert_eq!(hosts(json!({ "subdomain": "db" })).as_deref(), Some(own));
        let aliases =
            json!([{ "ip": "10.0.0.1", "hostnames": ["printer", "scanner"] }, { "ip": "10.0.0.2" }]);
        let expected =
            "127.5.0.2\tdb-0\n\n# Entries added by HostAliases.\n10.0.0.1\tprinter\tscanner\n10.0.0.2\t\n";
        assert_eq!(hosts(json!({ "hostAliases": aliases })).as_deref(), Some(expected));
        let on_host = hosts(json!({ "hostAliases": aliases, "hostNetwork": true })).unwrap();
        assert!(on_host.ends_with("10.0.0.1\tprinter\tscanner\n10.0.0.2\t\n"), "{on_host}");
        assert!(!on_host.contains("127.5.0.2"), "{on_host}");
    }
}
