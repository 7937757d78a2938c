//! Gets the images of a pod's containers, and of their image volumes.
//!
//! A WebAssembly-only pod needs no network namespace, and responds faster without one. Only its images tell whether it
//! is such a pod, so the images that decide this are pulled before the sandbox is created. The kubelet pulls all images
//! afterwards.

use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::Container;
use naru_application::{image, names::CONTAINER};
use naru_model::telemetry::APPLICATION_VERSION;

use super::Worker;
use crate::{images::Missing, pod::Role, volumes::VolumeImages};

/// The result of an image pull made before the sandbox was created. The container's first start consumes it, so that
/// the pull is neither repeated nor reported twice.
pub(super) struct EarlyPull {
    container: String,
    image: String,
    outcome: Result<String, Missing>,
}

impl Worker {
    /// Pulls missing images in the order in which their containers start, up to the first one that fails or is not WebAssembly.
    pub(super) async fn learn_image_kinds(&mut self) {
        let (context, pod) = (&self.context, &self.pod);
        for (container, role) in pod.all_containers() {
            let earlier = self.with_earlier_image(container);
            let container = earlier.as_ref().unwrap_or(container);
            let image = container.image.as_deref().unwrap_or_default();
            if context.puller.is_wasm(image) {
                continue;
            }
            let mut is_wasm = context.node.runtime.is_wasm(image).await;
            if is_wasm == Ok(None) {
                let outcome = context.puller.ensure(pod, container, role).await;
                self.early_pulls.retain(|pull| pull.container != container.name);
                self.early_pulls.push(EarlyPull {
                    container: container.name.clone(),
                    image: image.into(),
                    outcome,
                });
                is_wasm = context.node.runtime.is_wasm(image).await;
            }
            if is_wasm != Ok(Some(true)) {
                return;
            }
        }
    }

    /// The runtime's reference for the container's image, and the images of the volumes that it mounts.
    pub(super) async fn images_for(
        &mut self,
        container: &Container,
        role: Role,
    ) -> Result<(String, VolumeImages), Missing> {
        let volume_images = self.volume_images_for(container, role).await?;
        Ok((self.image_for(container, role).await?, volume_images))
    }

    /// Pulls each image like the container's own: with the same secrets, back-off and events, but by the volume's policy.
    async fn volume_images_for(&self, container: &Container, role: Role) -> Result<VolumeImages, Missing> {
        let mut images = VolumeImages::new();
        for volume in self.pod.spec().volumes.as_deref().unwrap_or_default() {
            let Some(source) = &volume.image else { continue };
            if !container.volume_mounts.iter().flatten().any(|mount| mount.name == volume.name) {
                continue;
            }
            let wanted = Container {
                name: container.name.clone(),
                image: source.reference.clone(),
                image_pull_policy: source.pull_policy.clone(),
                ..Container::default()
            };
            let image = self.context.puller.ensure(&self.pod, &wanted, role).await?;
            let user_specified_image = wanted.image.unwrap_or_default();
            let spec = cri::ImageSpec { image, user_specified_image, ..Default::default() };
            images.insert(volume.name.clone(), spec);
        }
        Ok(images)
    }

    /// The container with the digest of its last run, if it has an application's image by a tag. A version keeps its image,
    /// although its first pods have no digest: see [`naru_application::image`].
    fn with_earlier_image(&self, container: &Container) -> Option<Container> {
        self.pod.pod().metadata.annotations.as_ref()?.get(APPLICATION_VERSION)?;
        let (main, _) = self.pod.container(CONTAINER)?;
        let tagged =
            container.image.as_ref().filter(|image| !image.contains('@') && main.image == container.image)?;
        // The runtime forgets its containers when the host reboots.
        let observed =
            self.observed.latest(CONTAINER).and_then(|record| Some(record.image_id.rsplit_once('@')?.1));
        let digest = observed.map(String::from).or_else(|| image::pulled_digest(self.pod.pod()))?;
        Some(Container {
            image: Some(format!("{tagged}@{digest}")),
            image_pull_policy: container.image_pull_policy.clone().filter(|policy| policy != "Always"),
            ..container.clone()
        })
    }

    async fn image_for(&mut self, container: &Container, role: Role) -> Result<String, Missing> {
        let earlier = self.with_earlier_image(container);
        let container = earlier.as_ref().unwrap_or(container);
        let early = self.early_pulls.extract_if(.., |pull| pull.container == container.name).next();
        match early.filter(|pull| container.image.as_ref() == Some(&pull.image)) {
            Some(pull) => pull.outcome,
            None => self.context.puller.ensure(&self.pod, container, role).await,
        }
    }
}
