//! Excludes nodes outside the zone or region of a bound volume, as given by the volume's labels.

use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolume;

use crate::{
    PodInfo,
    claims::PodClaims,
    framework::{ClusterView, Filter, FilterResult, NodeFilter},
};

pub struct VolumeZone;

const LABELS: [&str; 4] = [
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
];

impl Filter for VolumeZone {
    fn prepare<'a>(&self, pod: &'a PodInfo, cluster: ClusterView<'a>) -> Option<NodeFilter<'a>> {
        if pod.claims.is_empty() {
            return None;
        }
        let volumes = PodClaims::of(pod, cluster).ok()?.volumes;
        let wanted: Vec<(&str, String)> = volumes.iter().flatten().flat_map(places).collect();
        if wanted.is_empty() {
            return None;
        }
        Some(Box::new(move |node| {
            let labels = node.labels();
            let has_any = |(label, places): &(&str, String)| {
                let place = labels.and_then(|labels| labels.get(*label));
                // A volume may be in several zones: `a__b`.
                place.is_some_and(|place| places.split("__").any(|one| one == place))
            };
            // Nodes without any such label are in a cluster without zones.
            let has_places =
                labels.is_some_and(|labels| LABELS.iter().any(|label| labels.contains_key(*label)));
            let fits = !has_places || wanted.iter().all(has_any);
            FilterResult::fits_if(fits, "node(s) had no available volume zone")
        }))
    }
}

fn places(volume: &Arc<PersistentVolume>) -> Vec<(&'static str, String)> {
    let labels = volume.metadata.labels.as_ref();
    let place = |label: &'static str| Some((label, labels?.get(label)?.clone()));
    LABELS.into_iter().filter_map(place).collect()
}

#[cfg(test)]
mod tests {
    use super::super::testing::{node, pod_with_claim, rejection_among};
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn a_volume_in_zones_keeps_its_pod_there() {
        let user = pod_with_claim("data");
        let objects = [
            json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "data", "namespace": "default",
                "annotations": {"pv.kubernetes.io/bind-completed": "yes"}}, "spec": {"volumeName": "disk"}}),
            json!({"kind": "PersistentVolume", "metadata": {"name": "disk", "labels": {"topology.kubernetes.io/zone": "a__b"}}, "spec": {}}),
        ];
        let refused = |labels: Value| {
            let node = node(json!({"metadata": {"name": "n", "labels": labels}}));
            !rejection_among(&objects, &VolumeZone, &user, &node).is_empty()
        };
        assert!(!refused(json!({"topology.kubernetes.io/zone": "b"})));
        assert!(refused(json!({"topology.kubernetes.io/zone": "c"})));
        assert!(refused(json!({"topology.kubernetes.io/region": "x"})));
        assert!(!refused(json!({})));
    }
}
