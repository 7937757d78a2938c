//! Finds the ready pods behind a Queue's target, by the selector of its Service.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use k8s_openapi::{
    api::core::v1::{Service, ServicePort},
    apimachinery::pkg::util::intstr::IntOrString,
};
use naru_application::queue::Target;
use naru_data::Consumer;
use naru_model::{Object as _, PodBrief, sleep::WAKES_UP};
use naru_store::{Entry, IndexBucket, Key, Scope, Snapshot};
use parking_lot::Mutex;

const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// How long a list of pods is used. Making one may take a scan of the namespace.
const MAX_AGE: Duration = Duration::from_millis(100);

/// The pods of the targets that were used lately, by namespace, Service and its port. Locked only briefly.
#[derive(Default)]
pub struct TargetPods(Mutex<HashMap<TargetKey, Arc<ReadyPods>>>);

type TargetKey = (String, String, i32);

pub struct ReadyPods {
    pods: Vec<Consumer>,
    found_at: Instant,
    turn: AtomicUsize,
}

impl TargetPods {
    /// # Errors
    /// The Service can have no such pods. The text is for the Queue's status.
    pub fn find(&self, view: &Snapshot, namespace: &str, target: &Target) -> Result<Arc<ReadyPods>, String> {
        let service = service(view, namespace, target)?;
        let port = port(&service, target)?;
        let key = (namespace.to_owned(), target.service.clone(), port.port);
        let known = self.0.lock().get(&key).cloned();
        let turn = match known {
            Some(known) if !known.is_empty() && known.found_at.elapsed() < MAX_AGE => return Ok(known),
            Some(known) => known.turn.load(Relaxed),
            None => rand::random::<u16>().into(),
        };
        let bucket = service.spec.as_ref().and_then(|spec| IndexBucket::for_labels(spec.selector.as_ref()?));
        let pods =
            selected(&service, port, view.range_in(&Scope::namespace("pods", namespace), None, bucket))?;
        let found = Arc::new(ReadyPods { pods, found_at: Instant::now(), turn: turn.into() });
        let mut all = self.0.lock();
        // Only a full map is scanned, so that this takes constant time on average.
        if all.len() == all.capacity() {
            all.retain(|_, pods| pods.found_at.elapsed() < MAX_AGE);
        }
        all.insert(key, found.clone());
        Ok(found)
    }
}

impl ReadyPods {
    pub fn is_empty(&self) -> bool {
        self.pods.is_empty()
    }

    /// The next pod in turn of those that are suitable.
    pub fn next(&self, is_suitable: impl Fn(&Consumer) -> bool) -> Option<Consumer> {
        let suitable: Vec<_> = self.pods.iter().filter(|pod| is_suitable(pod)).collect();
        let index = self.turn.load(Relaxed).checked_rem(suitable.len())?;
        self.turn.fetch_add(1, Relaxed);
        Some(suitable[index].clone())
    }
}

/// The Service's port, if its workload scales to zero.
pub fn port_to_wake(view: &Snapshot, namespace: &str, target: &Target) -> Option<i32> {
    let mut slices = view.range(&Scope::namespace("endpointslices.discovery.k8s.io", namespace), None);
    slices.find(|slice| {
        slice.meta.labels.get(SERVICE_NAME) == Some(&target.service)
            && slice.meta.labels.contains_key(WAKES_UP)
    })?;
    let service = service(view, namespace, target).ok()?;
    port(&service, target).ok().map(|port| port.port)
}

fn service(view: &Snapshot, namespace: &str, target: &Target) -> Result<Arc<Service>, String> {
    let entry = view.get(&Key::new("services", namespace, &target.service));
    let entry = entry.ok_or_else(|| format!("the Service {:?} does not exist", target.service))?;
    entry.typed().map_err(|error| error.to_string())
}

fn port<'a>(service: &'a Service, target: &Target) -> Result<&'a ServicePort, String> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    let mut tcp = ports.filter(|port| port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP"));
    let (found, wanted) = match &target.port {
        None => (tcp.next(), String::new()),
        Some(IntOrString::Int(number)) => (tcp.find(|port| port.port == *number), format!(" {number}")),
        Some(IntOrString::String(name)) => {
            (tcp.find(|port| port.name.as_ref() == Some(name)), format!(" named {name:?}"))
        }
    };
    found.ok_or_else(|| format!("the Service {:?} has no TCP port{wanted}", target.service))
}

/// Those of `pods` that the Service selects, that are ready, and that have its port.
fn selected(
    service: &Service,
    port: &ServicePort,
    pods: impl Iterator<Item = Arc<Entry>>,
) -> Result<Vec<Consumer>, String> {
    let spec = service.spec.as_ref().filter(|spec| spec.type_.as_deref() != Some("ExternalName"));
    let Some(selector) = spec.and_then(|spec| spec.selector.as_ref()).filter(|selector| !selector.is_empty())
    else {
        let name = service.name();
        return Err(format!(
            "the Service {name:?} selects no pods, and messages go nowhere else: give it a selector"
        ));
    };
    let is_selected = |pod: &Arc<Entry>| {
        pod.meta.deletion_timestamp.is_none()
            && selector.iter().all(|(label, value)| pod.meta.labels.get(label) == Some(value))
    };
    Ok(pods.filter(is_selected).filter_map(|pod| consumer(&pod, port)).collect())
}

fn consumer(pod: &Entry, port: &ServicePort) -> Option<Consumer> {
    let brief = pod.brief::<PodBrief>().ok().filter(|brief| brief.is_ready && !brief.is_terminal)?;
    let number = match &port.target_port {
        Some(IntOrString::Int(number)) if *number != 0 => *number,
        Some(IntOrString::String(name)) if !name.is_empty() => brief.named_port(name, "TCP")?,
        _ => port.port,
    };
    Some(Consumer {
        node: brief.node_name.as_deref()?.to_owned(),
        pod: pod.meta.name.clone(),
        pod_uid: pod.meta.uid.clone(),
        port: number.try_into().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use naru_store::Draft;
    use serde_json::{Value, json};

    use super::*;

    fn pod(name: &str, app: &str, ready: &str, deleted_at: Option<&str>) -> Arc<Entry> {
        let ports = json!([{ "name": "http", "containerPort": 8080, "protocol": "TCP" }]);
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {
                "name": name, "namespace": "shop", "uid": name, "labels": { "app": app }, "deletionTimestamp": deleted_at,
            },
            "spec": { "nodeName": "amber", "containers": [{ "name": "web", "ports": ports }] },
            "status": { "phase": "Running", "conditions": [{ "type": "Ready", "status": ready }] },
        });
        Arc::new(Entry::new(
            Key::new("pods", "shop", name),
            Default::default(),
            &Draft::from_value(&pod).unwrap(),
        ))
    }

    fn find(spec: Value, wanted: Option<IntOrString>) -> Result<Vec<(String, u16)>, String> {
        let service: Service =
            serde_json::from_value(json!({ "metadata": { "name": "web" }, "spec": spec })).unwrap();
        let target = Target { service: "web".into(), port: wanted, path: None };
        let pods = [
            pod("ready", "web", "True", None),
            pod("starting", "web", "False", None),
            pod("terminating", "web", "True", Some("2026-01-01T00:00:00Z")),
            pod("other", "bank", "True", None),
        ];
        let found = selected(&service, port(&service, &target)?, pods.into_iter())?;
        Ok(found.into_iter().map(|pod| (pod.pod, pod.port)).collect())
    }

    #[test]
    fn only_ready_pods_that_the_service_selects_get_messages() {
        let ports = json!([
            { "name": "dns", "port": 53, "protocol": "UDP" },
            { "name": "main", "port": 80, "targetPort": "http" },
            { "name": "admin", "port": 81, "targetPort": 9000 },
        ]);
        let spec = json!({ "selector": { "app": "web" }, "ports": ports, "publishNotReadyAddresses": true });
        for (wanted, port) in [
            (None, 8080),
            (Some(IntOrString::Int(81)), 9000),
            (Some(IntOrString::String("admin".into())), 9000),
        ] {
            assert_eq!(find(spec.clone(), wanted), Ok(vec![("ready".to_owned(), port)]));
        }
        let error = find(spec, Some(IntOrString::Int(53))).unwrap_err();
        assert_eq!(error, "the Service \"web\" has no TCP port 53");
        let external = json!({ "type": "ExternalName", "selector": { "app": "web" }, "ports": ports });
        for spec in [json!({ "ports": ports }), external] {
            assert!(find(spec, None).unwrap_err().contains("selects no pods"));
        }
    }

    #[test]
    fn suitable_pods_take_turns() {
        let pod =
            |node: &str| Consumer { node: node.into(), pod: String::new(), pod_uid: String::new(), port: 80 };
        let pods =
            ReadyPods { pods: ["a", "b", "c"].map(pod).into(), found_at: Instant::now(), turn: 0.into() };
        let chosen = (0..4).filter_map(|_| pods.next(|pod| pod.node != "b")).map(|pod| pod.node);
        assert_eq!(chosen.collect::<String>(), "acac");
        assert_eq!(pods.next(|_| false), None);
    }
}
