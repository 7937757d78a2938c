//! Keeps pods waiting whose claim may be used by one pod only (`ReadWriteOncePod`), while another has it.

use crate::{
    PodInfo,
    claims::claim,
    framework::{ClusterView, Filter, NodeFilter},
};

pub struct VolumeRestrictions;

const IN_USE: &str =
    "node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode";

impl Filter for VolumeRestrictions {
    fn refuse(&self, pod: &PodInfo, cluster: ClusterView<'_>) -> Option<String> {
        let is_exclusive = |key: &str| {
            let claim = claim(cluster.objects, key);
            let modes = claim.and_then(|claim| claim.spec.as_ref()?.access_modes.clone());
            modes.is_some_and(|modes| modes.iter().any(|mode| mode == "ReadWriteOncePod"))
        };
        let is_used = |key: &str| cluster.cache.nodes().iter().any(|node| node.claims.contains_key(key));
        pod.claims.iter().any(|key| is_used(key) && is_exclusive(key)).then(|| IN_USE.into())
    }

    fn prepare<'a>(&self, _pod: &'a PodInfo, _cluster: ClusterView<'a>) -> Option<NodeFilter<'a>> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{node, pod_with_claim, rejection_among};
    use super::*;
    use serde_json::json;

    #[test]
    fn a_claim_for_a_single_pod_is_not_shared() {
        let user = pod_with_claim("data");
        let mut amber = node(json!({"metadata": {"name": "amber"}}));
        let claim = |mode: &str| json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "data", "namespace": "default"}, "spec": {"accessModes": [mode]}});
        let exclusive = [claim("ReadWriteOncePod")];
        assert_eq!(rejection_among(&exclusive, &VolumeRestrictions, &user, &amber), "");
        amber.add_pod(user.footprint.clone());
        assert_eq!(rejection_among(&exclusive, &VolumeRestrictions, &user, &amber), IN_USE);
        assert_eq!(rejection_among(&[claim("ReadWriteOnce")], &VolumeRestrictions, &user, &amber), "");
        amber.remove_pod("default/p");
        assert_eq!(rejection_among(&exclusive, &VolumeRestrictions, &user, &amber), "");
    }
}
