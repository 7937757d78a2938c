//! A cluster with guests. It uses the API directly, because each start of kubectl costs CPU time.

use std::{net::IpAddr, ops::Deref};

use serde_json::{Value, json};

use super::{guest::Guest, image::Image, pod::Pod};
use crate::{Clients, Cluster, DEADLINE, Namespace, Options, api::Api, eventually, eventually_within, guest};

/// Guests in one namespace: `default` of the test's own [`Cluster`], or a [`Namespace`] of the shared one.
pub struct Fixture<C = Cluster> {
    pub cluster: C,
}

impl Fixture<Namespace> {
    /// Creates a namespace in the shared cluster, and imports each guest as `NAME:v1`.
    pub fn shared(guests: &[&str]) -> Self {
        Self::with_guests(Namespace::create(), guests)
    }
}

impl Fixture {
    /// Starts one node, and imports each guest as `NAME:v1`.
    pub async fn start(guests: &[&str]) -> Self {
        Self::start_with(Options::default(), guests).await
    }

    pub async fn start_with(options: Options, guests: &[&str]) -> Self {
        let fixture = Self::with_guests(Cluster::start_with(options), guests);
        let api = fixture.api().await;
        eventually("the namespace accepts pods", async || {
            let status = api.get(&fixture.url("serviceaccounts/default")).await.status;
            if status == 200 { Ok(()) } else { Err(status) }
        })
        .await;
        fixture
    }
}

impl<C: Deref<Target = Clients>> Fixture<C> {
    fn with_guests(cluster: C, guests: &[&str]) -> Self {
        for name in guests {
            cluster.import(&guest(name), &format!("{name}:v1"));
        }
        Self { cluster }
    }

    /// The URL path of a collection or object of the core group, such as `pods/web`.
    pub fn url(&self, resource: &str) -> String {
        self.cluster.url("api/v1", resource)
    }

    /// A new client: the API's port changes when the cluster restarts.
    pub async fn api(&self) -> Api {
        Api::of(&self.cluster).await
    }

    pub fn import(&self, name: &str, image: &Image) {
        self.cluster.import(&image.write_archive(self.cluster.temp_dir()), name);
    }

    pub fn apply(&self, yaml: &str) {
        self.cluster.kubectl().apply(yaml);
    }

    /// Creates a pod, and waits until it is ready.
    pub async fn run(&self, pod: Pod) -> Guest {
        let name = pod.name.clone();
        self.create(pod).await;
        self.ready(&name).await
    }

    /// Creates a pod with its Service and its Secret.
    pub async fn create(&self, pod: Pod) {
        let api = self.api().await;
        for (resource, object) in pod.objects() {
            let path = self.url(&format!("{resource}/{}?fieldManager=test", pod.name));
            let reply = api.patch(&path, "application/apply-patch+yaml", &object).await;
            assert!(reply.status < 300, "{}", reply.json());
        }
    }

    /// Waits until a pod is ready. The guest is at the pod's first port, or else at 8080.
    pub async fn ready(&self, name: &str) -> Guest {
        let api = self.api().await;
        // A debug build compiles the guest in this time.
        eventually_within(3 * DEADLINE, &format!("the pod {name} is ready"), async || {
            let pod = api.get(&self.url(&format!("pods/{name}"))).await.json();
            let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
            if !conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True") {
                return Err(pod["status"].clone());
            }
            let port = pod["spec"]["containers"][0]["ports"][0]["containerPort"].as_u64().unwrap_or(8080);
            Ok(Guest::at(&format!("{}:{port}", text(&pod["status"]["podIP"]))))
        })
        .await
    }

    /// Routes the [local host name](Clients::local_host) at the default Gateway to a pod's Service.
    pub fn route(&self, name: &str) {
        self.cluster.kubectl().established("httproutes.gateway.networking.k8s.io");
        let spec = json!({
            "parentRefs": [{"name": "default", "namespace": "kube-system"}],
            "hostnames": [self.cluster.local_host(name)],
            "rules": [{"backendRefs": [{"name": name, "port": 8080}]}],
        });
        let version = "gateway.networking.k8s.io/v1";
        let route =
            json!({"apiVersion": version, "kind": "HTTPRoute", "metadata": {"name": name}, "spec": spec});
        self.apply(&route.to_string());
    }

    /// The guest of [`Self::route`], for a client at `source`. The route may not be in effect yet.
    pub async fn through_gateway(&self, name: &str, source: IpAddr) -> Guest {
        let api = self.api().await;
        let port = eventually("the default Gateway has a port", async || {
            let reply =
                api.get("/apis/gateway.networking.k8s.io/v1/namespaces/kube-system/gateways/default").await;
            reply.json()["spec"]["listeners"][0]["port"].as_u64().ok_or(reply.status)
        })
        .await;
        Guest::at_with_source(&format!("127.0.0.1:{port}"), Some(source))
            .header("host", &self.cluster.local_host(name))
    }

    /// Deletes a pod, and waits until it is gone.
    pub async fn delete(&self, name: &str) {
        let (api, path) = (self.api().await, self.url(&format!("pods/{name}")));
        api.delete(&path, &json!({})).await.expect(200);
        eventually(&format!("the pod {name} is gone"), async || match api.get(&path).await.status {
            404 => Ok(()),
            status => Err(status),
        })
        .await;
    }

    /// The events of a pod, a line each: `REASON: MESSAGE`. A repeated event has a line for each time.
    pub async fn events(&self, pod: &str) -> String {
        let path = self.url(&format!("events?fieldSelector=involvedObject.name%3D{pod}"));
        let list = self.api().await.get(&path).await.expect(200);
        let lines = |event: &Value| {
            let line =
                format!("{}: {}\n", text(&event["reason"]), text(&event["message"]).replace('\n', " "));
            line.repeat(event["count"].as_u64().unwrap_or(1).max(1) as usize)
        };
        list["items"].as_array().into_iter().flatten().map(lines).collect()
    }

    /// Waits for an event of a pod. Returns the messages of all with this reason, a line each.
    pub async fn event(&self, pod: &str, reason: &str) -> String {
        eventually(&format!("the pod {pod} has an event {reason}"), async || {
            let (events, prefix) = (self.events(pod).await, format!("{reason}: "));
            let messages: Vec<_> = events.lines().filter_map(|line| line.strip_prefix(&prefix)).collect();
            if messages.is_empty() { Err(events) } else { Ok(messages.join("\n")) }
        })
        .await
    }

    /// Waits until a pod's log contains `expected`, and returns the log.
    pub async fn logged(&self, pod: &str, expected: &str) -> String {
        let api = self.api().await;
        eventually(&format!("the pod {pod} logs {expected:?}"), async || {
            let reply = api.get(&self.url(&format!("pods/{pod}/log"))).await;
            let log = String::from_utf8_lossy(&reply.bytes).into_owned();
            if reply.status == 200 && log.contains(expected) { Ok(log) } else { Err(log) }
        })
        .await
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
