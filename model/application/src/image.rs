//! Ties a version whose image is named by a tag to one digest.
//!
//! The control plane contacts no registry. A version's first pod pulls the tag, and reports the digest. The template then
//! gets that digest for later pods. The first one stays, and its node restarts it with the image that it had.

use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use naru_model::image_name::ImageName;

use crate::{names::CONTAINER, service_container};

/// Adds `digest` to the main image if that has none. Without a digest, the pods look up what the tag means now.
pub fn pin(template: &mut PodTemplateSpec, digest: Option<&str>) {
    let mut containers = template.spec.iter_mut().flat_map(|pod| &mut pod.containers);
    let Some(main) = containers.find(|container| container.name == CONTAINER) else { return };
    let Some(image) = main.image.as_mut().filter(|image| ImageName::split(image).digest.is_none()) else {
        return;
    };
    if let Some(digest) = digest {
        *image = format!("{image}@{digest}");
    }
    main.image_pull_policy
        .get_or_insert_with(|| if digest.is_some() { "IfNotPresent" } else { "Always" }.into());
    if let Some(pod) = template.spec.as_mut().filter(|pod| service_container::is_in(pod)) {
        service_container::add(pod);
    }
}

/// The digest in the name of the main image.
pub fn named_digest(template: &PodTemplateSpec) -> Option<&str> {
    let main = template.spec.as_ref()?.containers.iter().find(|container| container.name == CONTAINER)?;
    ImageName::split(main.image.as_deref()?).digest
}

/// The digest of the image that the pod's main container runs. Nodes report `REPOSITORY@DIGEST`, or only the digest.
pub fn pulled_digest(pod: &Pod) -> Option<String> {
    let main =
        pod.status.as_ref()?.container_statuses.iter().flatten().find(|status| status.name == CONTAINER)?;
    let digest = main.image_id.rsplit('@').next()?;
    ImageName::parse(&format!("image@{digest}")).is_ok().then(|| digest.to_owned())
}
