//! The calls of [`Cluster`], over HTTP.

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use http_body_util::BodyExt;
use k8s_openapi::api::{
    authentication::v1::{
        BoundObjectReference, TokenRequest, TokenRequestSpec, TokenReview, TokenReviewSpec, UserInfo,
    },
    authorization::v1::{SubjectAccessReview, SubjectAccessReviewSpec},
    certificates::v1::{ClusterTrustBundle, PodCertificateRequest, PodCertificateRequestStatus},
    core::v1::{
        ConfigMap, Event, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, Secret,
        ServiceAccount,
    },
    node::v1::RuntimeClass,
    storage::v1::{CSIDriver, StorageClass, VolumeAttachment},
};
use kube::{
    api::{DeleteParams, ListParams, Patch, PostParams, Preconditions},
    client::Body,
};
use naru_error_chain::with_sources;
use serde_json::Value;

use super::{
    Cluster, ClusterError, ClusterResult, ImageListing, KubeClient,
    client::{decode, requests},
};
use crate::identity::PodIdentity;

#[async_trait]
impl Cluster for KubeClient {
    async fn pod(&self, pod: &PodIdentity) -> ClusterResult<Pod> {
        self.get(Some(&pod.namespace), &pod.name).await
    }

    async fn patch_pod_status(&self, pod: &PodIdentity, patch: &Value) -> ClusterResult<()> {
        self.patch_status::<Pod>(Some(&pod.namespace), &pod.name, patch).await
    }

    async fn finish_pod_deletion(&self, pod: &PodIdentity) -> ClusterResult<()> {
        let preconditions = Preconditions { uid: Some(pod.uid.clone()), ..Default::default() };
        let params = DeleteParams {
            grace_period_seconds: Some(0),
            preconditions: Some(preconditions),
            ..DeleteParams::default()
        };
        self.send(requests::<Pod>(Some(&pod.namespace)).delete(&pod.name, &params)).await.map(drop)
    }

    async fn config_map(&self, namespace: &str, name: &str) -> ClusterResult<ConfigMap> {
        self.get(Some(namespace), name).await
    }

    async fn secret(&self, namespace: &str, name: &str) -> ClusterResult<Secret> {
        self.get(Some(namespace), name).await
    }

    async fn claim(&self, namespace: &str, name: &str) -> ClusterResult<PersistentVolumeClaim> {
        self.get(Some(namespace), name).await
    }

    async fn namespace(&self, name: &str) -> ClusterResult<Namespace> {
        self.get(None, name).await
    }

    async fn persistent_volume(&self, name: &str) -> ClusterResult<PersistentVolume> {
        self.get(None, name).await
    }

    async fn create_volume(&self, volume: &PersistentVolume) -> ClusterResult<PersistentVolume> {
        self.create(None, volume).await
    }

    async fn patch_volume(&self, name: &str, patch: &Value) -> ClusterResult<()> {
        self.patch::<PersistentVolume>(None, name, &Patch::Strategic(patch)).await
    }

    async fn delete_volume(&self, name: &str, uid: &str) -> ClusterResult<()> {
        let preconditions = Preconditions { uid: Some(uid.into()), ..Default::default() };
        let params = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() };
        self.send(requests::<PersistentVolume>(None).delete(name, &params)).await.map(drop)
    }

    async fn patch_claim(&self, namespace: &str, name: &str, patch: &Value) -> ClusterResult<()> {
        self.patch::<PersistentVolumeClaim>(Some(namespace), name, &Patch::Merge(patch)).await
    }

    async fn patch_claim_status(&self, namespace: &str, name: &str, patch: &Value) -> ClusterResult<()> {
        self.patch_status::<PersistentVolumeClaim>(Some(namespace), name, patch).await
    }

    async fn storage_class(&self, name: &str) -> ClusterResult<StorageClass> {
        self.get(None, name).await
    }

    async fn csi_driver(&self, name: &str) -> ClusterResult<CSIDriver> {
        self.get(None, name).await
    }

    async fn volume_attachment(&self, name: &str) -> ClusterResult<VolumeAttachment> {
        self.get(None, name).await
    }

    async fn runtime_class(&self, name: &str) -> ClusterResult<RuntimeClass> {
        self.get(None, name).await
    }

    async fn trust_bundle(&self, name: &str) -> ClusterResult<ClusterTrustBundle> {
        self.get(None, name).await
    }

    async fn trust_bundles(&self, signer: &str, selector: &str) -> ClusterResult<Vec<ClusterTrustBundle>> {
        self.list(&ListParams::default().fields(&format!("spec.signerName={signer}")).labels(selector)).await
    }

    async fn account_token(
        &self,
        pod: &PodIdentity,
        account: &str,
        audience: Option<&str>,
        seconds: i64,
    ) -> ClusterResult<String> {
        let bound = BoundObjectReference {
            api_version: Some("v1".into()),
            kind: Some("Pod".into()),
            name: Some(pod.name.clone()),
            uid: Some(pod.uid.clone()),
        };
        let spec = TokenRequestSpec {
            audiences: audience.map(|audience| vec![audience.to_owned()]),
            expiration_seconds: Some(seconds),
            bound_object_ref: Some(bound),
            ..TokenRequestSpec::default()
        };
        let request = TokenRequest { spec: Some(spec), ..TokenRequest::default() };
        let json = serde_json::to_vec(&request).expect("a request is plain data");
        let accounts = requests::<ServiceAccount>(Some(&pod.namespace));
        let response =
            self.send(accounts.create_subresource("token", account, &PostParams::default(), json)).await?;
        let token = decode::<TokenRequest>(&response)?.status.and_then(|status| status.token);
        token.ok_or_else(|| ClusterError::Refused("the API responded without a token".into()))
    }

    async fn account_uid(&self, namespace: &str, name: &str) -> ClusterResult<String> {
        let account: ServiceAccount = self.get(Some(namespace), name).await?;
        Ok(account.metadata.uid.unwrap_or_default())
    }

    async fn node(&self, name: &str) -> ClusterResult<Node> {
        self.get(None, name).await
    }

    async fn review_token(&self, token: &str) -> ClusterResult<Option<UserInfo>> {
        let spec = TokenReviewSpec { token: token.to_owned(), audiences: None };
        let status = self.create(None, &TokenReview { spec, ..TokenReview::default() }).await?.status;
        Ok(status.filter(|status| status.authenticated == Some(true)).and_then(|status| status.user))
    }

    async fn review_access(&self, spec: SubjectAccessReviewSpec) -> ClusterResult<bool> {
        let review =
            self.create(None, &SubjectAccessReview { spec, ..SubjectAccessReview::default() }).await?;
        Ok(review.status.is_some_and(|status| status.allowed))
    }

    async fn request_certificate(
        &self,
        namespace: &str,
        request: &PodCertificateRequest,
    ) -> ClusterResult<String> {
        Ok(self.create(Some(namespace), request).await?.metadata.name.unwrap_or_default())
    }

    async fn requested_certificate(
        &self,
        namespace: &str,
        name: &str,
    ) -> ClusterResult<PodCertificateRequestStatus> {
        let request: PodCertificateRequest = self.get(Some(namespace), name).await?;
        Ok(request.status.unwrap_or_default())
    }

    async fn create_event(&self, event: &Event) -> ClusterResult<()> {
        let namespace = event.metadata.namespace.as_deref().unwrap_or("default");
        self.create(Some(namespace), event).await.map(drop)
    }

    async fn patch_event(&self, namespace: &str, name: &str, patch: &Value) -> ClusterResult<()> {
        self.patch::<Event>(Some(namespace), name, &Patch::Strategic(patch)).await
    }

    async fn images(&self, since: u64, waits: bool) -> ClusterResult<Option<ImageListing>> {
        let response = self.get_raw(format!("/naru/v1/images?since={since}&wait={waits}")).await?;
        match check(response).await {
            Ok(response) => {
                let bytes = response
                    .into_body()
                    .collect()
                    .await
                    .map_err(|error| ClusterError::Unavailable(with_sources(&error)))?
                    .to_bytes();
                let listing = serde_json::from_slice(&bytes);
                listing
                    .map(Some)
                    .map_err(|error| ClusterError::Refused(format!("the list of images: {error}")))
            }
            // API servers of other distributions do not have this path, or forbid it to nodes.
            Err(ClusterError::NotFound(_) | ClusterError::Refused(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn image_blob(
        &self,
        digest: &str,
        layers: &[String],
    ) -> ClusterResult<BoxStream<'static, Result<Bytes, String>>> {
        let query = layers.iter().map(|layer| format!("layer={layer}")).collect::<Vec<_>>().join("&");
        let response = check(self.get_raw(format!("/naru/v1/blobs/{digest}?{query}")).await?).await?;
        let body = response.into_body();
        Ok(body.into_data_stream().map_err(|error| with_sources(&error)).boxed())
    }
}

/// Converts a response with an error status into an error.
async fn check(response: http::Response<Body>) -> ClusterResult<http::Response<Body>> {
    let code = response.status();
    if code.is_success() {
        return Ok(response);
    }
    let bytes = response.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let message = serde_json::from_slice::<Value>(&bytes)
        .ok()
        .and_then(|status| status["message"].as_str().map(str::to_owned))
        .unwrap_or_else(|| format!("the API server responded with {code}"));
    Err(match code.as_u16() {
        404 => ClusterError::NotFound(message),
        409 => ClusterError::Conflict(message),
        429 | 500.. => ClusterError::Unavailable(message),
        _ => ClusterError::Refused(message),
    })
}
