//! Webhooks outside the cluster that review tokens or access.
//!
//! A kubeconfig names the server. It gets a `TokenReview` or a `SubjectAccessReview`, and returns it with a
//! status.

mod kubeconfig;
mod response_cache;

use std::{path::Path, time::Duration};

use serde_json::{Value, json};

use crate::webhook::Webhook;

pub use response_cache::ResponseCache;

pub struct Reviewer {
    webhook: Webhook,
    /// The `apiVersion` of reviews: `authorization.k8s.io/v1`, say.
    version: String,
    /// The `kind` of reviews: `SubjectAccessReview`, say.
    kind: &'static str,
}

impl Reviewer {
    /// # Errors
    /// The problem with the kubeconfig, or the option that is not supported.
    pub fn open(file: &Path, version: String, kind: &'static str, timeout: Duration) -> Result<Self, String> {
        Ok(Self { webhook: Webhook::external(kubeconfig::read(file)?, timeout), version, kind })
    }

    /// Sends a review of `spec` and returns its status.
    ///
    /// # Errors
    /// Why the call failed.
    pub async fn review(&self, spec: &Value) -> Result<Value, String> {
        let review = json!({ "apiVersion": self.version, "kind": self.kind, "metadata": {}, "spec": spec });
        let mut response =
            self.webhook.call_with_retries(&review).await.map_err(|error| error.to_string())?;
        if response["kind"] != self.kind || response["apiVersion"] != self.version.as_str() {
            let (kind, version) = (&response["kind"], &response["apiVersion"]);
            return Err(format!(
                "expected webhook response of {}, Kind={}, got {version}, Kind={kind}",
                self.version, self.kind
            ));
        }
        Ok(response["status"].take())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::testing::Server;

    #[tokio::test]
    async fn a_review_response_of_another_kind_is_an_error() {
        let server = Server::start(|path, review| match path {
            "/echo" => json!({ "kind": review["kind"], "apiVersion": review["apiVersion"], "status": review["spec"] }),
            "/other" => json!({ "kind": "Status", "apiVersion": "v1" }),
            _ => Value::Null,
        })
        .await;
        let dir = tempfile::tempdir().expect("a directory");
        let query = async |path: &str| {
            let file = server.kubeconfig(dir.path(), path);
            let version = "authentication.k8s.io/v1".to_owned();
            let reviewer = Reviewer::open(&file, version, "TokenReview", Duration::from_secs(5));
            reviewer.expect("usable").review(&json!({ "token": "a" })).await
        };
        assert_eq!(query("/echo").await, Ok(json!({ "token": "a" })));
        let other = "expected webhook response of authentication.k8s.io/v1, Kind=TokenReview, got \"v1\", Kind=\"Status\"";
        assert_eq!(query("/other").await, Err(other.into()));
        let refused = query("/none").await.expect_err("no response");
        let said = "the server responded with the status code 400 but did not return more information";
        assert_eq!(refused, format!("Post \"{}/none?timeout=5s\": {said}", server.url));
    }
}
