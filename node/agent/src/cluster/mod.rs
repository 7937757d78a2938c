//! The Kubernetes API, as far as the agent uses it.
//!
//! The trait [`Cluster`] abstracts the API, so that tests can use a fake. [`Objects`] caches objects that many pods
//! need.

mod calls; // The calls of `Cluster`, over HTTP.
mod certificate_requests; // The outcome of a CertificateSigningRequest.
mod client; // Typed requests and watches.
mod objects; // Caches the objects that pods refer to.
mod servers; // Fails over between API servers.
pub mod trust_bundles; // Combines ClusterTrustBundles.
mod watch_backoff; // Delays a watch after an error.
mod watched_objects; // The objects of a watch.

pub use certificate_requests::{CertificateRequestError, certificate_outcome};
pub use client::{Kind, KubeClient, WatchEvent};
pub use objects::{Objects, recently};
pub use servers::ApiServers;
pub use watched_objects::Listed;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use k8s_openapi::api::{
    authentication::v1::UserInfo,
    authorization::v1::SubjectAccessReviewSpec,
    certificates::v1::{ClusterTrustBundle, PodCertificateRequest, PodCertificateRequestStatus},
    core::v1::{ConfigMap, Event, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, Secret},
    node::v1::RuntimeClass,
    storage::v1::{CSIDriver, StorageClass, VolumeAttachment},
};
use naru_error_chain::with_sources;
use serde::Deserialize;
use serde_json::Value;

use crate::identity::PodIdentity;

/// Why a request to the API server failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClusterError {
    /// The object is not there; the text is the API's, such as `configmaps "x" not found`.
    #[error("{0}")]
    NotFound(String),
    /// The object has another uid than expected, or was changed meanwhile.
    #[error("{0}")]
    Conflict(String),
    /// Rejected permanently.
    #[error("{0}")]
    Refused(String),
    /// This node's host was removed from the cluster.
    #[error("{0}")]
    NodeRemoved(String),
    /// No response, or a server error: worth a retry.
    #[error("{0}")]
    Unavailable(String),
}

impl ClusterError {
    pub fn no_response() -> Self {
        Self::Unavailable("the API server does not respond".into())
    }
}

pub type ClusterResult<T> = Result<T, ClusterError>;

/// An entry of the cluster's own image store.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ClusterImage {
    pub name: String,
    /// The id that the image gets on nodes.
    pub digest: String,
    /// The digest of the archive with the image. `None` for WebAssembly files.
    #[serde(default)]
    pub archive: Option<String>,
    /// The layers that the archive lacks.
    #[serde(default)]
    pub layers: Vec<ClusterLayer>,
    #[serde(default)]
    pub size: u64,
    /// The import time. Importing the same file again counts as a new image.
    #[serde(default)]
    pub created: String,
}

/// A layer that the cluster's store keeps as a blob of its own.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ClusterLayer {
    pub digest: String,
}

/// The contents of the cluster's image store at one revision of the API.
#[derive(Debug, Clone, Deserialize)]
pub struct ImageListing {
    pub revision: u64,
    /// `None` if nothing has changed since the revision that the request named.
    pub items: Option<Vec<ClusterImage>>,
}

#[async_trait]
pub trait Cluster: Send + Sync + 'static {
    /// The current pod of that name. It may have another uid.
    async fn pod(&self, pod: &PodIdentity) -> ClusterResult<Pod>;
    async fn patch_pod_status(&self, pod: &PodIdentity, patch: &Value) -> ClusterResult<()>;
    /// Removes the pod at once, if its uid still matches.
    async fn finish_pod_deletion(&self, pod: &PodIdentity) -> ClusterResult<()>;
    async fn config_map(&self, namespace: &str, name: &str) -> ClusterResult<ConfigMap>;
    async fn secret(&self, namespace: &str, name: &str) -> ClusterResult<Secret>;
    async fn claim(&self, namespace: &str, name: &str) -> ClusterResult<PersistentVolumeClaim>;
    async fn namespace(&self, name: &str) -> ClusterResult<Namespace>;
    async fn persistent_volume(&self, name: &str) -> ClusterResult<PersistentVolume>;
    /// Creates the volume and returns it as the API server stored it.
    async fn create_volume(&self, volume: &PersistentVolume) -> ClusterResult<PersistentVolume>;
    async fn patch_volume(&self, name: &str, patch: &Value) -> ClusterResult<()>;
    /// Deletes the volume if its uid still matches.
    async fn delete_volume(&self, name: &str, uid: &str) -> ClusterResult<()>;
    async fn patch_claim(&self, namespace: &str, name: &str, patch: &Value) -> ClusterResult<()>;
    async fn patch_claim_status(&self, namespace: &str, name: &str, patch: &Value) -> ClusterResult<()>;
    async fn storage_class(&self, name: &str) -> ClusterResult<StorageClass>;
    async fn csi_driver(&self, name: &str) -> ClusterResult<CSIDriver>;
    async fn volume_attachment(&self, name: &str) -> ClusterResult<VolumeAttachment>;
    async fn runtime_class(&self, name: &str) -> ClusterResult<RuntimeClass>;
    async fn trust_bundle(&self, name: &str) -> ClusterResult<ClusterTrustBundle>;
    /// The signer's bundles whose labels match `selector`, in the text form of label selectors.
    async fn trust_bundles(&self, signer: &str, selector: &str) -> ClusterResult<Vec<ClusterTrustBundle>>;
    /// A token of a service account, bound to `pod`.
    async fn account_token(
        &self,
        pod: &PodIdentity,
        account: &str,
        audience: Option<&str>,
        seconds: i64,
    ) -> ClusterResult<String>;
    async fn account_uid(&self, namespace: &str, name: &str) -> ClusterResult<String>;
    async fn node(&self, name: &str) -> ClusterResult<Node>;
    /// The user that has this bearer token; `None` if it is not valid.
    async fn review_token(&self, token: &str) -> ClusterResult<Option<UserInfo>>;
    /// Whether the user may do what `spec` describes.
    async fn review_access(&self, spec: SubjectAccessReviewSpec) -> ClusterResult<bool>;
    /// Creates a certificate request and returns its name.
    async fn request_certificate(
        &self,
        namespace: &str,
        request: &PodCertificateRequest,
    ) -> ClusterResult<String>;
    /// The status of a certificate request.
    async fn requested_certificate(
        &self,
        namespace: &str,
        name: &str,
    ) -> ClusterResult<PodCertificateRequestStatus>;
    async fn create_event(&self, event: &Event) -> ClusterResult<()>;
    async fn patch_event(&self, namespace: &str, name: &str, patch: &Value) -> ClusterResult<()>;
    /// Lists the cluster's image store. `since` is the last revision that the caller saw (0 for none). With `waits`,
    /// long-polls until the images change, or for some minutes. `None` if the cluster has no image store.
    async fn images(&self, since: u64, waits: bool) -> ClusterResult<Option<ImageListing>>;
    /// Downloads a WebAssembly file, or an archive to which the server adds `layers`.
    async fn image_blob(
        &self,
        digest: &str,
        layers: &[String],
    ) -> ClusterResult<BoxStream<'static, Result<Bytes, String>>>;
}

impl From<kube::Error> for ClusterError {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) => {
                let message = status.message.clone();
                let mut causes = status.details.iter().flat_map(|details| &details.causes);
                let is_removed = causes.any(|cause| cause.reason == naru_model::node_key::REMOVED_CAUSE);
                match status.code {
                    403 if is_removed => Self::NodeRemoved(message),
                    404 => Self::NotFound(message),
                    409 => Self::Conflict(message),
                    429 | 500.. => Self::Unavailable(message),
                    _ => Self::Refused(message),
                }
            }
            other => Self::Unavailable(with_sources(&other)),
        }
    }
}
