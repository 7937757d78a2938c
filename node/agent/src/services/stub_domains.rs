//! Reads the ConfigMap `kube-system/kube-dns`, which names the DNS servers for domains outside the cluster.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

use k8s_openapi::api::core::v1::ConfigMap;
use naru_protocol::dataplane::{StubDomain, StubDomains};
use serde::de::DeserializeOwned;

/// The domains of the key `stubDomains`, and the root domain with the servers of `upstreamNameservers`.
///
/// # Errors
/// A user-facing message.
pub fn parse(config_map: &ConfigMap) -> Result<StubDomains, String> {
    let mut listed: BTreeMap<String, Vec<String>> =
        value(config_map, "stubDomains", r#"{"corp.example": ["192.0.2.53"]}"#)?;
    let upstream: Vec<String> = value(config_map, "upstreamNameservers", r#"["192.0.2.53"]"#)?;
    if !upstream.is_empty() {
        listed.insert(String::new(), upstream);
    }
    let domain = |(name, servers): (String, Vec<String>)| {
        if servers.is_empty() {
            return Err(format!("the stub domain \"{name}\" has no server"));
        }
        let servers = servers.iter().map(|text| server(text)).collect::<Result<_, _>>()?;
        Ok(StubDomain { name: name.trim_matches('.').to_ascii_lowercase(), servers })
    };
    Ok(StubDomains { domains: listed.into_iter().map(domain).collect::<Result<_, _>>()? })
}

fn value<T: DeserializeOwned + Default>(
    config_map: &ConfigMap,
    key: &str,
    example: &str,
) -> Result<T, String> {
    let text = config_map.data.as_ref().and_then(|data| data.get(key)).filter(|text| !text.trim().is_empty());
    let Some(text) = text else { return Ok(T::default()) };
    serde_json::from_str(text).map_err(|error| format!("{key} is not JSON such as {example}: {error}"))
}

fn server(text: &str) -> Result<String, String> {
    let address =
        text.parse().or_else(|_| text.parse::<IpAddr>().map(|address| SocketAddr::new(address, 53)));
    let address = address.map_err(|_| format!("the server \"{text}\" is not of the form IP or IP:PORT"))?;
    Ok(address.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(stub_domains: &str, upstream: &str) -> Result<String, String> {
        let data = [("stubDomains", stub_domains), ("upstreamNameservers", upstream)];
        let data = Some(data.map(|(key, text)| (key.to_owned(), text.to_owned())).into());
        let domains = parse(&ConfigMap { data, ..ConfigMap::default() })?.domains;
        Ok(domains
            .iter()
            .map(|domain| format!("{}={}", domain.name, domain.servers.join(",")))
            .collect::<Vec<_>>()
            .join(" "))
    }

    #[test]
    fn servers_are_addresses_with_an_optional_port() {
        assert_eq!(summary("", "[]").unwrap(), "");
        let both = summary(r#"{"Corp.Example.": ["10.0.0.1:8600", "fd00::1"]}"#, r#"["10.0.0.2"]"#);
        assert_eq!(both.unwrap(), "=10.0.0.2:53 corp.example=10.0.0.1:8600,[fd00::1]:53");
        assert!(summary("corp: 10.0.0.1", "").unwrap_err().starts_with("stubDomains is not JSON"));
        assert!(summary(r#"{"corp": ["dns.corp"]}"#, "").unwrap_err().contains("IP:PORT"));
        assert!(summary(r#"{"corp": []}"#, "").unwrap_err().contains("has no server"));
    }
}
