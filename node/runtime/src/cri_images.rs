//! CRI's ImageService over the image store.
//!
//! Specification: <https://github.com/kubernetes/cri-api/blob/master/pkg/apis/runtime/v1/api.proto>

use std::sync::Arc;

use base64::Engine as _;
use k8s_cri::v1::{self as cri, image_service_server::ImageService};
use naru_model::{
    pod::TENANT_MARK,
    tenant::{DEFAULT_IMAGE_BYTES, IMAGE_BYTES},
};
use naru_oci_fallback::{Image, ImageKind, Progress, PullAuth, PullError, Reach};
use naru_protocol::{COMPILING, WASM};
use tonic::{Request, Response, Status};

use super::{clock::now, error::PodError, messages, pods::Pods};

type RpcResult<T> = Result<Response<T>, Status>;

pub(super) struct CriImages {
    pub pods: Arc<Pods>,
    pub dir: std::path::PathBuf,
}

#[tonic::async_trait]
impl ImageService for CriImages {
    async fn list_images(
        &self,
        request: Request<cri::ListImagesRequest>,
    ) -> RpcResult<cri::ListImagesResponse> {
        let wanted = request.into_inner().filter.and_then(|filter| filter.image).map(|image| image.image);
        let images = match wanted.filter(|name| !name.is_empty()) {
            Some(name) => self.pods.images.get(&name).into_iter().collect(),
            None => self.pods.images.list(),
        };
        respond(cri::ListImagesResponse { images: images.iter().map(messages::image).collect() })
    }

    /// A missing image gives an empty response, not an error. A verbose response tells whether the image is
    /// WebAssembly, and whether it is being compiled.
    async fn image_status(
        &self,
        request: Request<cri::ImageStatusRequest>,
    ) -> RpcResult<cri::ImageStatusResponse> {
        let request = request.into_inner();
        let image = self.pods.images.get(&name(request.image)?);
        let facts = |image: &Image| {
            let is_compiling = self.pods.backend(image).is_ok_and(|backend| backend.is_compiling(image));
            let facts = [(COMPILING, is_compiling), (WASM, matches!(image.kind, ImageKind::Wasm { .. }))];
            let holding = facts.into_iter().filter(|(_, holds)| *holds);
            holding.map(|(key, _)| (key.to_owned(), "true".to_owned())).collect()
        };
        respond(cri::ImageStatusResponse {
            image: image.as_ref().map(messages::image),
            info: image.as_ref().filter(|_| request.verbose).map(facts).unwrap_or_default(),
        })
    }

    async fn pull_image(&self, request: Request<cri::PullImageRequest>) -> RpcResult<cri::PullImageResponse> {
        let request = request.into_inner();
        let name = name(request.image)?;
        let auth = auth(request.auth.unwrap_or_default())?;
        let (key, value) = TENANT_MARK;
        let pod = request.sandbox_config.unwrap_or_default();
        let (images, reach) = if pod.annotations.get(key).is_some_and(|found| found == value) {
            let max_bytes = pod.annotations.get(IMAGE_BYTES).and_then(|bytes| bytes.parse().ok());
            let namespace = pod.metadata.unwrap_or_default().namespace;
            (
                self.pods.images.for_tenant(&namespace, max_bytes.unwrap_or(DEFAULT_IMAGE_BYTES)).await,
                Reach::Public,
            )
        } else {
            (self.pods.images.clone(), Reach::Anywhere)
        };
        // In a task of its own: what was fetched stays when the caller gives up.
        let pulled =
            tokio::spawn(async move { images.pull_with(&name, auth, reach, &Progress::default()).await })
                .await;
        let image = pulled.map_err(|error| Status::internal(error.to_string()))?.map_err(PodError::Image)?;
        respond(cri::PullImageResponse { image_ref: image.digest })
    }

    async fn remove_image(
        &self,
        request: Request<cri::RemoveImageRequest>,
    ) -> RpcResult<cri::RemoveImageResponse> {
        let (images, name) = (self.pods.images.clone(), name(request.into_inner().image)?);
        // Deleting layers takes long.
        let removed = tokio::task::spawn_blocking(move || images.remove(&name)).await;
        match removed.map_err(|error| Status::internal(error.to_string()))? {
            Ok(()) | Err(PullError::NotFound(_)) => respond(cri::RemoveImageResponse {}),
            Err(error) => Err(PodError::Image(error).into()),
        }
    }

    async fn image_fs_info(
        &self,
        _: Request<cri::ImageFsInfoRequest>,
    ) -> RpcResult<cri::ImageFsInfoResponse> {
        let images = self.pods.images.list();
        let usage = cri::FilesystemUsage {
            timestamp: now(),
            fs_id: Some(cri::FilesystemIdentifier { mountpoint: self.dir.display().to_string() }),
            used_bytes: Some(cri::UInt64Value { value: images.iter().map(|image| image.size).sum() }),
            // The content and its entry.
            inodes_used: Some(cri::UInt64Value { value: 2 * images.len() as u64 }),
        };
        respond(cri::ImageFsInfoResponse {
            image_filesystems: vec![usage.clone()],
            container_filesystems: vec![usage],
        })
    }
}

fn name(image: Option<cri::ImageSpec>) -> Result<String, Status> {
    let name = image.map(|image| image.image).filter(|name| !name.is_empty());
    name.ok_or_else(|| Status::invalid_argument("the request names no image"))
}

fn auth(auth: cri::AuthConfig) -> Result<PullAuth, Status> {
    if !auth.registry_token.is_empty() {
        return Ok(PullAuth::Bearer(auth.registry_token));
    }
    if !auth.identity_token.is_empty() {
        return Ok(PullAuth::Identity {
            token: auth.identity_token,
            username: auth.username,
            password: auth.password,
        });
    }
    if !auth.username.is_empty() {
        return Ok(PullAuth::Basic { username: auth.username, password: auth.password });
    }
    if auth.auth.is_empty() {
        return Ok(PullAuth::Anonymous);
    }
    let invalid = || Status::invalid_argument("the credentials are not base64 of user:password");
    let text = base64::engine::general_purpose::STANDARD.decode(auth.auth.trim()).map_err(|_| invalid())?;
    let text = String::from_utf8(text).map_err(|_| invalid())?;
    let (username, password) = text.split_once(':').ok_or_else(invalid)?;
    Ok(PullAuth::Basic {
        username: username.to_owned(),
        password: password.trim_end_matches('\0').to_owned(),
    })
}

fn respond<T>(message: T) -> RpcResult<T> {
    Ok(Response::new(message))
}
