//! The cluster's default Gateway, as its clients see it.
//!
//! The cluster creates it when the first route names it as its parent. So apply the route first, and then call
//! [`DefaultGateway::find`].

use std::{net::SocketAddr, time::Duration};

use anyhow::{Context as _, anyhow, bail};
use http::Request;
use naru_routing::{
    GATEWAY_GROUP, Gateway,
    default_gateway::{self, NAME, NAMESPACE},
};
use serde_json::{Value, json};
use tokio::time::Instant;

/// The time that the cluster gets to create the Gateway and give it an address.
const READY_DEADLINE: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The entry of a route's `parentRefs` that attaches it to the default Gateway.
pub fn parent_ref() -> Value {
    json!({ "group": GATEWAY_GROUP, "kind": "Gateway", "namespace": NAMESPACE, "name": NAME })
}

/// The HTTP listener of the default Gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DefaultGateway {
    address: SocketAddr,
}

impl DefaultGateway {
    /// Waits until the Gateway has an address. Every authenticated user may call this.
    ///
    /// # Errors
    /// Also if no route names the Gateway, after waiting in vain.
    pub async fn find(client: &kube::Client) -> anyhow::Result<Self> {
        let deadline = Instant::now() + READY_DEADLINE;
        loop {
            let gateway = get(client, "").await?;
            let found = gateway.context("no route names it").and_then(|gateway| Self::of(&gateway));
            match found {
                Ok(found) => return Ok(found),
                Err(why) if Instant::now() >= deadline => bail!(
                    "the default Gateway is not ready: {why}; see `kubectl describe gateway {NAME} -n {NAMESPACE}`"
                ),
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Like [`Self::find`], but does not wait, not even for a leader: `None` if the Gateway does not exist, or is not ready.
    pub async fn current(client: &kube::Client) -> anyhow::Result<Option<Self>> {
        Ok(get(client, "?resourceVersion=0").await?.and_then(|gateway| Self::of(&gateway).ok()))
    }

    /// The URL of a route's hostname, such as `http://shop.localhost:8800`.
    pub fn url(&self, host: &str) -> String {
        match self.address.port() {
            80 => format!("http://{host}"),
            port => format!("http://{host}:{port}"),
        }
    }

    /// The Gateway's own address, which works on the cluster's hosts. Unlike localhost, it cannot belong to another
    /// program.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    fn of(gateway: &Gateway) -> anyhow::Result<Self> {
        let port = default_gateway::port(gateway)
            .with_context(|| format!("it has no listener named {}", default_gateway::LISTENER))?;
        let programmed = gateway.status.conditions.iter().find(|of| of.r#type == "Programmed");
        let programmed = programmed.filter(|of| of.observed_generation == gateway.metadata.generation);
        let programmed = programmed.context("its controller has not seen it yet")?;
        if programmed.status != "True" {
            return Err(anyhow!(programmed.message.clone()));
        }
        let ip = gateway.status.addresses.iter().flatten().find_map(|address| address.value.parse().ok());
        Ok(Self { address: SocketAddr::new(ip.context("it has no IP address")?, port) })
    }
}

async fn get(client: &kube::Client, query: &str) -> anyhow::Result<Option<Gateway>> {
    let path = format!("/apis/{GATEWAY_GROUP}/v1/namespaces/{NAMESPACE}/gateways/{NAME}{query}");
    match client.request(Request::get(path).body(Vec::new())?).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
        gateway => gateway.map(Some).context("cannot read the default Gateway"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_counts_only_for_the_current_port() {
        let found = |port: u16, generation: i64| {
            let spec = json!({ "listeners": [{ "name": "http", "port": port }] });
            let mut gateway = json!({ "metadata": { "generation": generation }, "spec": spec });
            let programmed = json!({
                "type": "Programmed", "status": "True", "observedGeneration": 1,
                "reason": "Programmed", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z",
            });
            gateway["status"] =
                json!({ "conditions": [programmed], "addresses": [{ "value": "127.4.128.1" }] });
            DefaultGateway::of(&serde_json::from_value(gateway).unwrap())
        };
        assert_eq!(found(8800, 1).unwrap().address().to_string(), "127.4.128.1:8800");
        assert_eq!(found(8800, 1).unwrap().url("shop.localhost"), "http://shop.localhost:8800");
        assert_eq!(found(80, 1).unwrap().url("shop.example.com"), "http://shop.example.com");
        assert!(found(8801, 2).is_err());
    }
}
