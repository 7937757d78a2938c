//! Keeps the images of a namespace from the pods of others, and removes the node's copies once the cluster has none.
//!
//! Admission cannot make this check, because only the node knows which names lead to its copy.

use std::collections::HashSet;

use k8s_cri::v1 as cri;
use naru_model::image_name;

use super::cluster_images::ClusterImages;
use crate::{
    cluster::{ClusterImage, ClusterResult},
    runtime::Runtime,
};

/// Checks that a pod of `namespace` may have `image`. `offer` is what the cluster's store has under that name.
///
/// # Errors
/// A message for the pod's status. It does not tell whether another namespace has the image.
pub fn check(
    image: &str,
    namespace: &str,
    offer: &ClusterResult<Option<ClusterImage>>,
) -> Result<(), String> {
    match image_name::namespace(image) {
        Some(owner) if owner != namespace => {
            Err(format!("the image belongs to the namespace {owner:?}: deploy its files in this namespace, too"))
        }
        Some(_) if matches!(offer, Ok(None)) => {
            Err("the cluster does not have the image, or removed it when nothing named it: upload it again with `naru deploy`".into())
        }
        _ => Ok(()),
    }
}

/// Whether the runtime's image `found` may be used for the name `image`. Runtimes also find images by their id alone,
/// which would bypass [`check`].
pub fn may_use_copy(image: &str, found: &cri::Image) -> bool {
    let is_id = found.id.strip_suffix(image).is_some_and(|rest| matches!(rest, "" | "sha256:"));
    let mut names = found.repo_tags.iter().chain(&found.repo_digests);
    !is_id || names.any(|name| image_name::namespace(name).is_none())
}

/// Those layers of `image` that have come to this node with other images of its namespace. The layers of other
/// namespaces do not count: a quicker start would reveal them.
pub async fn stored_layers(
    runtime: &dyn Runtime,
    images: &ClusterImages,
    image: &ClusterImage,
) -> Vec<String> {
    if image.layers.is_empty() {
        return Vec::new();
    }
    let copies = runtime.list_images().await.unwrap_or_default();
    let names = copies.iter().flat_map(|copy| &copy.repo_digests);
    let own = names.filter(|name| image_name::namespace(name) == image_name::namespace(&image.name));
    let layers = own.filter_map(|name| images.newest(name)).flat_map(|copy| copy.layers);
    let stored: HashSet<_> = layers.map(|layer| layer.digest).collect();
    image.layers.iter().map(|layer| layer.digest.clone()).filter(|digest| stored.contains(digest)).collect()
}

/// Removes the images of namespaces that the cluster's store no longer has. Each upload has a name of its own, so they
/// would otherwise stay until the disk is full.
pub async fn remove_copies(runtime: &dyn Runtime, images: &ClusterImages) {
    // After an error, the next change of the cluster's store is the next attempt.
    let copies = runtime.list_images().await.unwrap_or_default();
    for name in copies.into_iter().flat_map(|copy| copy.repo_digests) {
        if image_name::namespace(&name).is_some()
            && images.newest(&name).is_none()
            && let Err(error) = runtime.remove_image(&name).await
        {
            tracing::debug!(error = error.message, image = name, "cannot remove the copy of an image");
        }
    }
}
