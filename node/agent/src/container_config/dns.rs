//! The DNS configuration of a pod: that of its `dnsPolicy`, and its `dnsConfig` added to it.
//!
//! Specification: <https://kubernetes.io/docs/concepts/services-networking/dns-pod-service/>

use std::{collections::HashSet, net::Ipv4Addr};

use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::PodDNSConfig;

use crate::pod::PodView;

/// The maximum number of search domains, and their maximum length when joined by spaces, as in Kubernetes.
const MAX_SEARCHES: usize = 32;
const MAX_SEARCH_LENGTH: usize = 2048;

#[derive(Debug, Default)]
pub struct PodDns {
    /// Whether the node's DNS server comes before those of `config`. Only the runtime knows its address.
    pub uses_node_server: bool,
    pub config: cri::DnsConfig,
}

impl PodDns {
    /// `host_resolv_conf` is the text of the host's `/etc/resolv.conf`.
    pub fn new(pod: &PodView, cluster_domain: &str, host_resolv_conf: &str) -> Self {
        let policy = pod.spec().dns_policy.as_deref().unwrap_or("ClusterFirst");
        let mut dns = match (policy, pod.is_host_network()) {
            ("None", _) => Self::default(),
            ("Default" | "ClusterFirst", true) => {
                Self { uses_node_server: false, config: parse(host_resolv_conf) }
            }
            ("Default", false) => Self::from_own_network(parse(host_resolv_conf)),
            _ => Self::of_cluster(&pod.identity.namespace, cluster_domain, parse(host_resolv_conf)),
        };
        dns.add(pod.spec().dns_config.clone().unwrap_or_default());
        dns
    }

    fn of_cluster(namespace: &str, domain: &str, host_config: cri::DnsConfig) -> Self {
        let mut searches = vec![format!("{namespace}.svc.{domain}"), format!("svc.{domain}"), domain.into()];
        searches.extend(host_config.searches);
        let config = cri::DnsConfig { servers: Vec::new(), searches, options: vec!["ndots:5".into()] };
        Self { uses_node_server: true, config }
    }

    /// The host's configuration, for a pod that can reach neither the host's `127.0.0.53` nor other hosts over IPv6. If
    /// such a server comes first, the node's server replaces it and forwards the queries.
    fn from_own_network(mut config: cri::DnsConfig) -> Self {
        let is_reached = |server: &String| {
            server
                .parse::<Ipv4Addr>()
                .is_ok_and(|address| !address.is_loopback() && !address.is_unspecified())
        };
        let uses_node_server = !config.servers.first().is_some_and(is_reached);
        config.servers.retain(is_reached);
        Self { uses_node_server, config }
    }

    fn add(&mut self, own: PodDNSConfig) {
        let config = &mut self.config;
        config.servers.extend(own.nameservers.into_iter().flatten());
        config.searches.extend(own.searches.into_iter().flatten());
        for list in [&mut config.servers, &mut config.searches] {
            let mut seen = HashSet::new();
            list.retain(|entry| seen.insert(entry.clone()));
        }
        config.searches.truncate(MAX_SEARCHES);
        while config.searches.join(" ").len() > MAX_SEARCH_LENGTH {
            config.searches.pop();
        }
        for option in own.options.into_iter().flatten() {
            let name = option.name.unwrap_or_default();
            config.options.retain(|known| known.split(':').next() != Some(name.as_str()));
            config.options.push(option.value.map_or(name.clone(), |value| format!("{name}:{value}")));
        }
    }
}

fn parse(resolv_conf: &str) -> cri::DnsConfig {
    let mut config = cri::DnsConfig::default();
    for line in resolv_conf.lines() {
        let mut words = line.split_whitespace().take_while(|word| !word.starts_with(['#', ';']));
        match words.next() {
            Some("nameserver") => config.servers.extend(words.next().map(str::to_owned)),
            // The last of these lines counts.
            Some("search") => {
                let domains = words.map(|domain| domain.trim_end_matches('.').to_owned());
                config.searches = domains.filter(|domain| !domain.is_empty()).collect();
            }
            Some("options") => config.options.extend(words.map(str::to_owned)),
            _ => (),
        }
    }
    config
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;

    /// `expected` has servers, search domains and options, with `|` between them. `node` is the node's server.
    #[track_caller]
    fn check(mut spec: Value, host_resolv_conf: &str, expected: &str) {
        spec["containers"] = json!([]);
        let pod = json!({ "metadata": { "namespace": "shop" }, "spec": spec });
        let pod = PodView::new(Arc::new(serde_json::from_value(pod).unwrap())).unwrap();
        let PodDns { uses_node_server, mut config } = PodDns::new(&pod, "c", host_resolv_conf);
        if uses_node_server {
            config.servers.insert(0, "node".into());
        }
        let lists = [config.servers, config.searches, config.options].map(|list| list.join(" "));
        assert_eq!(lists.join("|"), expected);
    }

    #[test]
    fn the_policy_comes_first_and_the_pods_own_settings_are_added() {
        let host = "#nameserver 10.0.0.9\nnameserver 10.0.0.1\nnameserver fd00::1\nsearch old\nsearch a. . # b\noptions rotate";
        check(json!({}), host, "node|shop.svc.c svc.c c a|ndots:5");
        check(json!({ "dnsPolicy": "Default" }), host, "10.0.0.1|a|rotate");
        check(json!({ "dnsPolicy": "Default" }), "nameserver 127.0.0.53", "node||");
        check(json!({ "hostNetwork": true }), host, "10.0.0.1 fd00::1|a|rotate");
        let beside_host = json!({ "hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet" });
        check(beside_host, host, "node|shop.svc.c svc.c c a|ndots:5");
        let options = json!([{ "name": "ndots", "value": "2" }, { "name": "edns0" }]);
        let own = json!({ "nameservers": ["10.0.0.2"], "searches": ["a", "b"], "options": options });
        check(json!({ "dnsConfig": own }), host, "node 10.0.0.2|shop.svc.c svc.c c a b|ndots:2 edns0");
        check(json!({ "dnsConfig": own, "dnsPolicy": "None" }), host, "10.0.0.2|a b|ndots:2 edns0");
    }
}
