//! Gives an application's ReplicaSet the digest that its first pod has pulled, without a rollout.
//!
//! The pods that exist keep their tag, and later ones get the digest. See [`naru_application::image`].

use k8s_openapi::api::{apps::v1::Deployment, core::v1::PodTemplateSpec};
use naru_model::{owner::controller_of, telemetry::APPLICATION_VERSION};

use super::sets::{Sets, WorkingSet, is_same_template};

/// Makes an old set the new one, if it has the Deployment's version, and its template lacks only the digest.
pub fn keep_set(sets: &mut Sets, deployment: &Deployment) {
    let is_application = controller_of(&deployment.metadata).is_some_and(|owner| owner.kind == "Application");
    let version = deployment.metadata.annotations.as_ref().and_then(|all| all.get(APPLICATION_VERSION));
    let Some(version) = version.filter(|_| is_application && sets.new.is_none()) else { return };
    let pinned = |set: &WorkingSet| {
        let own = set
            .set
            .spec
            .template
            .as_ref()
            .filter(|_| set.annotation(APPLICATION_VERSION) == Some(version))?;
        let wanted = &deployment.spec.template;
        Some(with_digests_of(wanted, own.clone())).filter(|pinned| is_same_template(pinned, wanted))
    };
    if let Some((index, template)) =
        sets.old.iter().enumerate().find_map(|(index, set)| Some((index, pinned(set)?)))
    {
        sets.new.insert(sets.old.remove(index)).set.spec.template = Some(template);
    }
}

fn with_digests_of(wanted: &PodTemplateSpec, mut template: PodTemplateSpec) -> PodTemplateSpec {
    let own = template.spec.iter_mut().flat_map(|pod| &mut pod.containers);
    for (own, wanted) in own.zip(wanted.spec.iter().flat_map(|pod| &pod.containers)) {
        let tagged = wanted.image.as_deref().and_then(|image| Some(image.split_once('@')?.0));
        if tagged.is_some() && tagged == own.image.as_deref() {
            own.image.clone_from(&wanted.image);
            own.image_pull_policy.clone_from(&wanted.image_pull_policy);
        }
    }
    template
}
