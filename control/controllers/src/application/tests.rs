//! Stories of one application `web`, with the controllers of Deployments and ReplicaSets, a gateway and a node.

mod adoption;
mod autoscaling;
mod canaries;
mod deletion;
mod errors;
mod failing_versions;
mod first_requests;
mod images;
mod objects;
mod queues;
mod releases;
mod secrets;
mod stop;
mod subscribers;
mod versions;

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet},
    core::v1::{Pod, Secret},
};
use naru_application::{Application, ApplicationStatus, names::ApplicationName};
use naru_model::{Delete, Object, pod::is_ready};
use naru_store::{Entry, Key};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{
    Applications,
    route::{GATEWAYS, ROUTES},
};
use crate::{
    deployment::Deployments,
    framework::{Action, Change, Controller, Plan, Typed, Write, key_of},
    replica_set::ReplicaSets,
    testing::SimulatedCluster,
};

const APPLICATIONS: Typed<Applications> = Typed(Applications { store: None, inventories: None });

/// A cluster whose node makes pods ready, unless their image is `crashes` or `hangs`, or the secret `TOKEN` is `wrong`.
struct Fixture {
    cluster: SimulatedCluster,
    /// The entries that the controller has been notified of. It runs only if `concerns` or its own timer says so.
    seen: BTreeMap<Key, Arc<Entry>>,
    /// Whether the last plan requested another reconcile.
    has_timer: bool,
    is_node_paused: bool,
    /// The digest that all tags mean now. Without one, the node reports no digests.
    tagged: Option<String>,
}

fn from<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

fn web() -> ApplicationName {
    ApplicationName::new("default", "web").unwrap()
}

fn key() -> Key {
    key_of::<Application>("default", "web")
}

fn is_task(pod: &Pod) -> bool {
    pod.metadata.labels.as_ref().and_then(naru_application::task::application_in).is_some()
}

fn image_of(pod: &Pod) -> String {
    pod.spec.as_ref().unwrap().containers[0].image.clone().unwrap()
}

fn pulled_image_of(pod: &Pod) -> String {
    let digest = naru_application::image::pulled_digest(pod).filter(|_| !image_of(pod).contains('@'));
    digest.map_or_else(|| image_of(pod), |digest| format!("{}@{digest}", image_of(pod)))
}

impl Fixture {
    fn new() -> Self {
        let cluster = SimulatedCluster::default();
        let mut fixture =
            Self { cluster, seen: BTreeMap::new(), has_timer: false, is_node_paused: false, tagged: None };
        let object = json!({
            "metadata": { "namespace": "kube-system", "name": "default" },
            "spec": { "listeners": [{ "name": "http", "protocol": "HTTP", "port": 8800 }] },
        });
        fixture.write(Action::CreateResource { resource: GATEWAYS, object }.into());
        fixture
    }

    /// A cluster in which `spec` is deployed.
    fn with(spec: Value) -> Self {
        let mut fixture = Self::new();
        fixture.deploy(spec);
        fixture
    }

    fn write(&mut self, write: Write) {
        let mut plan = Plan::nothing();
        plan.then([write]);
        self.cluster.carry_out(&plan);
    }

    /// Writes the spec, a second later.
    fn apply(&mut self, spec: Value) {
        self.cluster.advance(1);
        if self.cluster.cache.entry(&key()).is_some() {
            self.cluster.edit::<Application>("default", "web", |application| application.spec = from(spec));
        } else {
            self.cluster.add(Application::new("default", "web", from(spec)));
        }
    }

    fn deploy(&mut self, spec: Value) {
        self.apply(spec);
        self.run();
    }

    fn set_token(&mut self, token: &str) {
        self.cluster.advance(1);
        let data = Some([("TOKEN".to_owned(), k8s_openapi::ByteString(token.into()))].into());
        if self.cluster.find::<Secret>("default", "web-secrets").is_some() {
            self.cluster.edit::<Secret>("default", "web-secrets", |secret| secret.data = data);
        } else {
            self.cluster.add(Secret { metadata: web().metadata("web-secrets"), data, ..Secret::default() });
        }
    }

    fn wait(&mut self, seconds: i64) {
        self.cluster.advance(seconds);
        self.run();
    }

    fn run(&mut self) {
        self.run_checking(|_| ());
    }

    /// Runs everything until nothing changes, and calls `check` after each reconcile of the application.
    fn run_checking(&mut self, check: impl Fn(&Self)) {
        for _ in 0..100 {
            let before = (self.cluster.revision, self.cluster.cache.keys().count());
            if self.is_notified() || self.has_timer {
                let plan = self.cluster.reconcile(&APPLICATIONS, &key());
                self.has_timer = plan.again.is_some() || self.cluster.last_failure.is_some();
                check(self);
            }
            self.run_others();
            if before == (self.cluster.revision, self.cluster.cache.keys().count()) {
                return;
            }
        }
        panic!("the cluster does not come to rest: {:#?}", self.status());
    }

    fn is_notified(&mut self) -> bool {
        let cache = &self.cluster.cache;
        let entries: BTreeMap<_, _> =
            cache.keys().map(|key| (key.clone(), cache.entry(key).unwrap().clone())).collect();
        let changed = entries.values().filter_map(|entry| {
            let previous = self.seen.get(&entry.key);
            let is_new = previous.is_none_or(|previous| previous.revision != entry.revision);
            is_new.then_some(Change { entry, previous, is_deleted: false })
        });
        let deleted = self.seen.values().filter(|entry| !entries.contains_key(&entry.key));
        let mut is_notified = false;
        for change in
            changed.chain(deleted.map(|entry| Change { entry, previous: Some(entry), is_deleted: true }))
        {
            APPLICATIONS.concerns(&change, cache, &mut |found| is_notified |= found == key());
        }
        self.seen = entries;
        is_notified
    }

    fn run_others(&mut self) {
        let own_failure = self.cluster.last_failure.take();
        for deployment in self.cluster.list::<Deployment>() {
            self.cluster.reconcile(&Typed(Deployments), &key_of::<Deployment>("default", deployment.name()));
        }
        for set in self.cluster.list::<ReplicaSet>() {
            self.cluster.reconcile(&Typed(ReplicaSets::new()), &key_of::<ReplicaSet>("default", set.name()));
        }
        self.collect_garbage();
        self.accept_route();
        if !self.is_node_paused {
            self.run_node();
        }
        self.cluster.last_failure = own_failure;
    }

    fn collect_garbage(&mut self) {
        let cache = &self.cluster.cache;
        let is_orphan = |key: &&Key| {
            let owners = &cache.entry(key).unwrap().meta.owner_references;
            owners.iter().any(|owner| cache.by_uid(&owner.uid).is_none())
        };
        let orphans: Vec<_> = cache.keys().filter(is_orphan).cloned().collect();
        for key in orphans {
            self.cluster.delete(&key, &Delete::default());
        }
    }

    fn accept_route(&mut self) {
        if self.route().is_some_and(|route| route["status"].is_null()) {
            let accepted = json!({ "type": "Accepted", "status": "True", "observedGeneration": 1 });
            let status =
                json!({ "parents": [{ "controllerName": "naru.dev/gateway", "conditions": [accepted] }] });
            self.write(Write::merge_patch(
                Key::new(ROUTES, "default", "web"),
                "status",
                json!({ "status": status }),
            ));
        }
    }

    /// Starts each pod once.
    fn run_node(&mut self) {
        let secret = self.cluster.find::<Secret>("default", "web-secrets");
        let token = secret.and_then(|secret| secret.data.as_ref()?.get("TOKEN").cloned());
        let has_wrong_token = token.is_some_and(|token| token.0 == b"wrong");
        for pod in self.cluster.list::<Pod>().into_iter().filter(|pod| !is_task(pod)) {
            let image = image_of(&pod);
            if pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Running")) {
                continue;
            }
            let crashes = image == "crashes" || has_wrong_token;
            self.cluster.set_ready("default", pod.name(), !crashes && image != "hangs");
            if crashes {
                let exit = json!({ "exitCode": 1, "message": "hello\ntoken wrong\n" });
                self.set_container_state(pod.name(), json!({ "terminated": exit }));
            } else if let Some(tagged) = &self.tagged {
                let id = if image.contains('@') { image } else { format!("docker.io/library/web@{tagged}") };
                let container =
                    json!({ "name": "main", "image": "", "imageID": id, "ready": true, "restartCount": 0 });
                self.cluster.report::<Pod>("default", pod.name(), |pod| {
                    pod.status.get_or_insert_default().container_statuses = Some(vec![from(container)]);
                });
            }
        }
    }

    fn set_container_state(&mut self, pod: &str, state: Value) {
        let container = json!({ "name": "main", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state });
        self.cluster.report::<Pod>("default", pod, |pod| {
            pod.status.get_or_insert_default().container_statuses = Some(vec![from(container)]);
        });
    }

    fn status(&self) -> ApplicationStatus {
        self.cluster.get::<Application>("default", "web").status.clone().unwrap_or_default()
    }

    /// The reason and the message of the condition `Ready`.
    fn ready(&self) -> String {
        self.status()
            .condition("Ready")
            .map(|ready| format!("{}: {}", ready.reason, ready.message))
            .unwrap_or_default()
    }

    fn history(&self) -> String {
        let records = self.status().history.into_iter();
        let records =
            records.map(|record| format!("{} {} {:?}", record.number, record.version.image, record.state));
        records.collect::<Vec<_>>().join(", ")
    }

    /// The images of the ready pods, sorted.
    fn serving(&self) -> Vec<String> {
        let mut images: Vec<_> = self
            .cluster
            .list::<Pod>()
            .iter()
            .filter(|pod| is_ready(pod))
            .map(|pod| pulled_image_of(pod))
            .collect();
        images.sort();
        images
    }

    fn pod_names(&self) -> Vec<String> {
        self.cluster.list::<Pod>().iter().map(|pod| pod.name().to_owned()).collect()
    }

    /// The name of the only pod with this image.
    fn pod_with(&self, image: &str) -> String {
        let pods = self.cluster.list::<Pod>();
        pods.iter().find(|pod| image_of(pod) == image).expect("a pod with this image").name().to_owned()
    }

    fn stable(&self) -> Arc<Deployment> {
        self.cluster.get("default", "web")
    }

    fn route(&self) -> Option<Value> {
        let entry = self.cluster.cache.entry(&Key::new(ROUTES, "default", "web"))?;
        Some(serde_json::from_slice(&entry.json).unwrap())
    }

    fn canary_percent(&self) -> Option<i32> {
        naru_application::route::canary_percent(&web(), &self.route()?)
    }

    fn has_event(&self, reason: &str) -> bool {
        self.cluster.events.iter().any(|(found, _)| found == reason)
    }

    #[track_caller]
    fn assert_at_rest(&self) {
        let plan = self.cluster.plan(&APPLICATIONS, &key());
        assert!(plan.is_nothing() && plan.again.is_none(), "{plan:#?}");
    }
}
