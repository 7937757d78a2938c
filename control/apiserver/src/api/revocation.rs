//! Ends requests whose user has lost access since they began, such as watches, logs and `exec`.
//!
//! Kubernetes checks a request only once. Here it also ends when its service account is deleted or expires, or its tenant is
//! suspended. A changed role or an expired token does not end it, because clients rely on that.

use std::{io, pin::Pin, sync::Arc, time::Duration};

use bytes::Buf as _;
use futures::{FutureExt as _, StreamExt as _, stream};
use http::request::Parts;
use http_body_util::BodyDataStream;
use k8s_openapi::jiff::Timestamp;
use naru_access::{
    audit::Target,
    auth::{User, account_of, revocation::check_account},
};
use naru_model::ApiError;

use super::body::Body;
use crate::registry::Registry;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Checks the access of one request for as long as it lasts. Empty if that access cannot be revoked.
#[derive(Clone, Default)]
pub struct Revocation(Option<Arc<OpenRequest>>);

struct OpenRequest {
    registry: Registry,
    /// Differs from `user` with impersonation.
    sender: Arc<User>,
    user: Arc<User>,
    target: Target,
}

impl Revocation {
    pub fn new(
        registry: &Registry,
        sender: Arc<User>,
        user: &Arc<User>,
        parts: &Parts,
        is_watch: bool,
    ) -> Self {
        if sender.is_privileged() && user.is_privileged() {
            return Self::default();
        }
        let mut target = Target::of(parts, is_watch);
        if let Some(rest) = parts.uri.path().trim_matches('/').strip_prefix("naru/v1/namespaces/") {
            target.namespace = rest.split('/').next().unwrap_or_default().into();
        }
        Self(Some(Arc::new(OpenRequest { registry: registry.clone(), sender, user: user.clone(), target })))
    }

    /// Runs `work`, and cancels it when the access is revoked.
    pub async fn guard<T>(&self, work: Pin<&mut impl Future<Output = T>>) -> Result<T, ApiError> {
        let Some(request) = self.0.clone() else { return Ok(work.await) };
        tokio::select! {
            biased;
            error = request.revoked().boxed() => Err(error),
            output = work => Ok(output),
        }
    }

    /// Breaks off an unfinished body when the access is revoked.
    pub fn guard_body(self, body: Body) -> Body {
        let is_finished =
            matches!(body, Body::Full(_) | Body::Parts(_)) || http_body::Body::is_end_stream(&body);
        let Some(request) = self.0.filter(|_| !is_finished) else { return body };
        let open = (BodyDataStream::new(body), request.revoked().boxed());
        Body::Fallible(Box::pin(stream::unfold(Some(open), |open| async move {
            let (mut pieces, mut revoked) = open?;
            let piece = tokio::select! {
                biased;
                error = &mut revoked => return Some((Err(io::Error::other(error.to_string())), None)),
                piece = pieces.next() => piece?,
            };
            Some((piece.map(|mut piece| piece.copy_to_bytes(piece.remaining())), Some((pieces, revoked))))
        })))
    }
}

impl OpenRequest {
    async fn revoked(self: Arc<Self>) -> ApiError {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if let Err(error) = self.check().await {
                return error;
            }
        }
    }

    async fn check(&self) -> Result<(), ApiError> {
        if let Some(account) = account_of(&self.sender.name).filter(|_| !self.sender.uid.is_empty()) {
            check_account(&self.registry.store().snapshot(), account, &self.sender.uid, Timestamp::now())
                .map_err(|_| ApiError::Unauthorized)?;
        }
        if self.registry.authorizer().is_suspended_for(&self.user, &self.target.namespace) {
            self.registry.authorize(&self.user, &self.target.attributes()).await?;
        }
        Ok(())
    }
}
