//! Tokens that a webhook reviews (`--authentication-token-webhook-config-file`). It is called last, for tokens that
//! nothing else accepts, and its responses are cached.
//!
//! Specification: <https://kubernetes.io/docs/reference/access-authn-authz/authentication/#webhook-token-authentication>

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use k8s_openapi::api::authentication::v1::{TokenReviewStatus, UserInfo};
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::accounts::AuthenticatedToken;
use crate::{
    auth::{
        User,
        reviewer::{ResponseCache, Reviewer},
    },
    log_limit::LogLimiter,
};

/// Timeout for a response, as in Kubernetes.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Settings of the TokenReview webhook, which checks tokens that no other authenticator accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenReviewSettings {
    /// A file with the webhook's address and credentials.
    pub kubeconfig: PathBuf,
    /// `v1` or `v1beta1`.
    pub version: String,
    /// How long responses are cached; zero disables the cache.
    pub period: Duration,
}

pub struct TokenReviews {
    reviewer: Reviewer,
    period: Duration,
    /// Cached responses by a digest of token and audiences; `None` for a rejected token.
    responses: ResponseCache<[u8; 32], Option<AuthenticatedToken>>,
    failures: LogLimiter,
}

impl TokenReviews {
    /// # Errors
    /// The problem with the kubeconfig.
    pub fn open(settings: &TokenReviewSettings) -> Result<Self, String> {
        let version = format!("authentication.k8s.io/{}", settings.version);
        Ok(Self {
            reviewer: Reviewer::open(&settings.kubeconfig, version, "TokenReview", TIMEOUT)?,
            period: settings.period,
            responses: ResponseCache::default(),
            failures: LogLimiter::default(),
        })
    }

    /// The user of a token that is meant for at least one of `audiences`. If the webhook names no audiences,
    /// the token is for `own`.
    ///
    /// # Errors
    /// Why the token is rejected.
    pub async fn authenticate(
        &self,
        token: &str,
        audiences: &[String],
        own: &[String],
    ) -> Result<AuthenticatedToken, String> {
        let question = Sha256::digest(json!([token, audiences]).to_string()).into();
        let now = Instant::now();
        let response = match self.responses.get(&question, now) {
            Some(response) => response,
            None => {
                let response = self.call(token, audiences, own).await?;
                self.responses.keep(question, response.clone(), now, self.period);
                response
            }
        };
        response.ok_or_else(|| "the token is of no known kind".into())
    }

    async fn call(
        &self,
        token: &str,
        audiences: &[String],
        own: &[String],
    ) -> Result<Option<AuthenticatedToken>, String> {
        let status = self.reviewer.review(&json!({ "token": token, "audiences": audiences })).await;
        let status = status.inspect_err(|why| {
            if let Some(count) = self.failures.count_event() {
                tracing::warn!(count, why, "the token review webhook failed");
            }
        })?;
        let status: TokenReviewStatus =
            naru_model::json::from_value(&status).map_err(|error| error.to_string())?;
        if status.authenticated != Some(true) {
            return status.error.filter(|why| !why.is_empty()).map_or(Ok(None), Err);
        }
        let token_audiences = status.audiences.filter(|audiences| !audiences.is_empty());
        let token_audiences = token_audiences.as_deref().unwrap_or(own);
        let audiences: Vec<String> =
            token_audiences.iter().filter(|audience| audiences.contains(audience)).cloned().collect();
        let user = user(status.user.unwrap_or_default());
        Ok((!audiences.is_empty()).then_some(AuthenticatedToken { user, audiences }))
    }
}

fn user(info: UserInfo) -> User {
    User {
        uid: info.uid.unwrap_or_default().into(),
        extra: info.extra.unwrap_or_default().into(),
        ..User::new(&info.username.unwrap_or_default(), info.groups.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    };

    use serde_json::Value;

    use super::*;
    use crate::auth::testing::Server;

    #[tokio::test]
    async fn token_reviews_are_cached_unless_they_failed() {
        let calls = Arc::new(AtomicU32::new(0));
        let count = calls.clone();
        let server = Server::start(move |_, review| {
            count.fetch_add(1, Ordering::Relaxed);
            let status = match review["spec"]["token"].as_str().unwrap_or_default() {
                "jane" => {
                    json!({ "authenticated": true, "user": { "username": "jane", "groups": ["devs"] } })
                }
                "other" => json!({ "authenticated": true, "audiences": ["other"] }),
                "ended" => json!({ "error": "it is over" }),
                "failure" => return Value::Null,
                _ => json!({}),
            };
            json!({ "apiVersion": review["apiVersion"], "kind": "TokenReview", "status": status })
        })
        .await;
        let dir = tempfile::tempdir().expect("a directory");
        let reviews = TokenReviews::open(&TokenReviewSettings {
            kubeconfig: server.kubeconfig(dir.path(), "/"),
            version: "v1beta1".into(),
            period: Duration::from_mins(1),
        });
        let (reviews, own) = (reviews.expect("usable"), ["naru".to_owned()]);
        // Each token with the expected result, and the number of calls to the webhook if the token is used
        // twice.
        for (token, expected, times) in [
            ("jane", Ok("jane devs,system:authenticated naru"), 1),
            ("other", Err("the token is of no known kind"), 1),
            ("nobody", Err("the token is of no known kind"), 1),
            ("ended", Err("it is over"), 2),
        ] {
            let before = calls.load(Ordering::Relaxed);
            for _ in 0..2 {
                let authenticated = reviews.authenticate(token, &own, &own).await.map(
                    |AuthenticatedToken { user, audiences }| {
                        format!("{} {} {}", user.name, user.groups.join(","), audiences.join(","))
                    },
                );
                assert_eq!(authenticated.as_deref().map_err(String::as_str), expected, "{token}");
            }
            assert_eq!(calls.load(Ordering::Relaxed) - before, times, "{token}");
        }
        assert!(reviews.authenticate("failure", &own, &own).await.is_err());
    }
}
