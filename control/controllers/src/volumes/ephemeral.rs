//! Creates the claims of pods' generic ephemeral volumes. They belong to the pod, so the garbage collector deletes
//! them with it.

use k8s_openapi::{
    api::core::v1::{PersistentVolumeClaim, Pod, Volume},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use naru_model::{
    Object,
    owner::{controller_reference, is_controlled_by},
    pod::{claims, is_terminal},
};
use naru_store::Key;

use super::emit_event;
use crate::{
    common::{is_deleting, reference},
    framework::{Cache, Change, ClusterView, Controller, Event, Plan, Report, Write, brief},
};

/// Reconciles pods with generic ephemeral volumes.
pub struct EphemeralVolumes;

impl Controller for EphemeralVolumes {
    fn name(&self) -> &'static str {
        "ephemeral-volume-controller"
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        if change.is::<Pod>() && change.previous.is_none() && !change.is_deleted {
            if brief(change.entry).is_some_and(|pod| !pod.claims.is_empty()) {
                enqueue(change.entry.key.clone());
            }
        } else if change.is::<PersistentVolumeClaim>() && change.is_deleted {
            let claim = &change.entry.meta;
            let pods = cache.pods_in(&claim.namespace);
            let users = pods.filter(|pod| pod.brief.uses_claim(&claim.name));
            users.for_each(|pod| enqueue(pod.entry.key.clone()));
        }
    }

    fn reconcile(&self, key: &Key, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let pod = view.cache.get::<Pod>(key.namespace(), key.name());
        let Some(pod) = pod.filter(|pod| !is_deleting(&**pod) && !is_terminal(pod)) else { return plan };
        let own = claims(&pod).filter_map(|claim| Some((claim.name.clone(), claim.template?)));
        let writes = own.filter_map(|(name, volume)| {
            let Some(found) = view.cache.get::<PersistentVolumeClaim>(pod.namespace(), &name) else {
                return Some(create(&pod, &name, volume));
            };
            let is_foreign = !is_controlled_by(&found.metadata, &*pod);
            let message = format!(
                "ephemeral volume {}: PVC {}/{name} was not created for pod {}/{} (pod is not owner)",
                volume.name,
                pod.namespace(),
                pod.namespace(),
                pod.name()
            );
            is_foreign.then(|| emit_event(&*pod, Event::warning("FailedBinding", message)))
        });
        plan.then(writes.collect::<Vec<_>>());
        plan
    }
}

fn create(pod: &Pod, name: &str, volume: &Volume) -> Write {
    let template = volume.ephemeral.as_ref().and_then(|source| source.volume_claim_template.clone());
    let template = template.unwrap_or_default();
    let metadata = template.metadata.unwrap_or_default();
    let claim = PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: Some(name.into()),
            namespace: Some(pod.namespace().into()),
            labels: metadata.labels,
            annotations: metadata.annotations,
            owner_references: Some(vec![controller_reference(pod)]),
            ..ObjectMeta::default()
        },
        spec: Some(template.spec),
        status: None,
    };
    let failure = format!("ephemeral volume {}: create PVC {name}: {{error}}", volume.name);
    let failure = Some(Event::warning("FailedBinding", failure));
    Write::create(claim).reported(Report { about: reference(pod), success: None, failure })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{framework::key_of, testing::SimulatedCluster};
    use serde_json::json;

    #[test]
    fn a_pod_gets_the_claims_of_its_ephemeral_volumes() {
        let mut cluster = SimulatedCluster::default();
        let template =
            json!({"metadata": {"labels": {"a": "b"}}, "spec": {"accessModes": ["ReadWriteOnce"]}});
        let volumes = json!([{"name": "scratch", "ephemeral": {"volumeClaimTemplate": template}},
            {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
        let pod = json!({"metadata": {"name": "web", "namespace": "default"}, "spec": {"containers": [], "volumes": volumes}});
        let pod = cluster.add::<Pod>(serde_json::from_value(pod).expect("a pod"));
        let key = key_of::<Pod>("default", "web");
        cluster.settle(&EphemeralVolumes, &key);
        let claims = cluster.list::<PersistentVolumeClaim>();
        assert_eq!(claims.iter().map(|claim| claim.name()).collect::<Vec<_>>(), ["web-scratch"]);
        assert!(is_controlled_by(&claims[0].metadata, &*pod) && claims[0].metadata.labels.is_some());

        // A claim of somebody else is not used.
        let claim = key_of::<PersistentVolumeClaim>("default", "web-scratch");
        cluster.delete(&claim, &Default::default());
        let foreign = json!({"metadata": {"name": "web-scratch", "namespace": "default"}});
        cluster.add::<PersistentVolumeClaim>(serde_json::from_value(foreign).expect("a claim"));
        cluster.reconcile(&EphemeralVolumes, &key);
        let (reason, message) = cluster.events.last().expect("an event");
        assert!(reason == "FailedBinding" && message.contains("pod is not owner"), "{message}");
    }
}
