//! The volumes of which a host has the only copy.

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use kube::{Api, Client};
use naru_application::names::ApplicationName;
use naru_model::{Object as _, owner::controller_of, storage};

/// Whether the volume's affinity admits `node`, and no other of `nodes`.
pub fn is_on(volume: &PersistentVolume, node: &Node, nodes: &[Node]) -> bool {
    let reaches = |node: &Node| storage::is_reachable(volume, node.name(), node.metadata.labels.as_ref());
    volume.spec.as_ref().is_some_and(|spec| spec.node_affinity.is_some())
        && reaches(node)
        && nodes.iter().filter(|other| reaches(other)).count() == 1
}

/// `NAMESPACE/CLAIM`, or the volume's own name if it has never had a claim.
pub fn display_name(volume: &PersistentVolume) -> String {
    claim_name(volume)
        .map_or_else(|| volume.name().to_owned(), |(namespace, name)| format!("{namespace}/{name}"))
}

/// Describes the volume, with the next step, unless its deletion has been requested and no running pod delays that.
pub async fn describe_if_needed(
    client: &Client,
    volume: &PersistentVolume,
    is_lost: bool,
) -> anyhow::Result<Option<String>> {
    let claim = match claim_name(volume) {
        Some((namespace, name)) => {
            Api::<PersistentVolumeClaim>::namespaced(client.clone(), namespace).get_opt(name).await?
        }
        None => None,
    };
    // An import binds the claim to another volume.
    let claim = claim.filter(|claim| storage::volume_name(claim).is_none_or(|bound| bound == volume.name()));
    let claim = claim.filter(|claim| storage::is_for(volume, claim) && !belongs_to_pod(claim));
    // A deleted claim exists for as long as a pod uses it.
    let is_deleting = claim.as_ref().is_some_and(|claim| claim.metadata.deletion_timestamp.is_some());
    if is_deleting && !is_lost {
        let name = display_name(volume);
        return Ok(Some(format!(
            "the claim {name}, which is being deleted while a pod uses it: save its files, and delete that pod"
        )));
    }
    let Some(claim) = claim.filter(|_| !is_deleting) else {
        let policy = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
        let is_kept = policy != Some("Delete") && volume.metadata.deletion_timestamp.is_none();
        return Ok(is_kept.then(|| {
            format!("the retained volume {0}: save its files, and run `kubectl delete pv {0}`", volume.name())
        }));
    };
    let Some(ApplicationName { namespace, name }) = ApplicationName::of(&claim.metadata) else {
        return Ok(Some(format!("the claim {}: save its files, and delete it", display_name(volume))));
    };
    let advice = if is_lost {
        format!(
            "start the host, or restore the volume with `naru volume import --app {name} -n {namespace} --backup latest` \
             (--empty instead of --backup gives up its files)"
        )
    } else {
        format!("run `naru volume move --app {name} -n {namespace} --to HOST`")
    };
    Ok(Some(format!("the volume of {name}: {advice}")))
}

fn belongs_to_pod(claim: &PersistentVolumeClaim) -> bool {
    controller_of(&claim.metadata).is_some_and(|owner| owner.kind == "Pod")
}

fn claim_name(volume: &PersistentVolume) -> Option<(&str, &str)> {
    let claim = storage::claim_ref(volume)?;
    claim.namespace.as_deref().zip(claim.name.as_deref())
}
