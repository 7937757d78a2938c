//! Authenticates requests: by the connection's client certificate, else by a bearer token, else as anonymous.
//!
//! The slowest ways to check a token come last: the keys of identity providers may have to be fetched, and a token
//! review webhook has to be called each time.

use std::{borrow::Cow, collections::HashSet, path::PathBuf, sync::Arc};

use http::{HeaderMap, header};
use k8s_openapi::jiff::Timestamp;
use naru_store::{Snapshot, Store};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use super::{
    User,
    revocation::is_node_of_another_host,
    tokens::{
        AuthenticatedToken, LentToken, LentTokens, OidcSettings, Providers, TokenError, TokenFile,
        TokenIssuer, TokenReviewSettings, TokenReviews, bootstrap_user, jwt::Token,
    },
};
use crate::notes::Notes;

/// Number of tokens whose signature is cached as valid.
const REMEMBERED: usize = 16 * 1024;
const ANONYMOUS_TWICE: &str = "anonymous: Forbidden: --anonymous-auth flag cannot be set when anonymous field is \
                               configured in authentication configuration file";

/// Ways to authenticate, beside client certificates and the cluster's own tokens.
#[derive(Debug, Clone, Default)]
pub struct AuthenticationSettings {
    /// Whether requests without credentials are rejected, instead of being authenticated as `system:anonymous`.
    pub refuses_anonymous: bool,
    /// A CSV file with lines `token,user,uid,"group1,group2"`.
    pub token_file: Option<PathBuf>,
    pub oidc: Option<OidcSettings>,
    /// A file with an `AuthenticationConfiguration`, which has more options than `oidc`.
    pub config_file: Option<PathBuf>,
    pub reviews: Option<TokenReviewSettings>,
}

/// The error for missing or invalid credentials.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unauthenticated;

/// Why the [`AuthenticationSettings`], or a file that they name, cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct AuthenticationConfigError(String);

pub struct Authenticator {
    anonymous: Option<Anonymous>,
    token_file: TokenFile,
    providers: Arc<Providers>,
    reviews: Option<TokenReviews>,
    issuer: Arc<TokenIssuer>,
    lent: LentTokens,
    /// Digests of tokens whose signature has been verified. The other checks are cheap and run on every request.
    signed: Mutex<HashSet<[u8; 32]>>,
}

/// The anonymous user, and the paths on which requests without credentials are allowed.
struct Anonymous {
    user: Arc<User>,
    /// The paths that allow anonymous requests; empty for all.
    paths: Vec<String>,
}

impl Anonymous {
    /// # Errors
    /// If the flag and the configuration file contradict each other.
    fn new(refuses_anonymous: bool, providers: &Providers) -> Result<Option<Self>, String> {
        let (is_enabled, paths) = match providers.anonymous() {
            None => (!refuses_anonymous, Vec::new()),
            Some(_) if refuses_anonymous => {
                return Err(ANONYMOUS_TWICE.into());
            }
            Some(configured) => (
                configured.enabled,
                configured.conditions.iter().map(|condition| condition.path.clone()).collect(),
            ),
        };
        Ok(is_enabled.then(|| Self { user: Arc::new(User::anonymous()), paths }))
    }

    fn is_for(&self, path: &str) -> bool {
        self.paths.is_empty() || self.paths.iter().any(|allowed| allowed == path)
    }
}

/// The result of authenticating the connection's client certificate.
#[derive(Debug, Clone, Default)]
pub enum ClientCertificate {
    /// The client sent no certificate.
    #[default]
    Missing,
    User(Arc<User>),
    /// The certificate is expired, or not from a trusted CA.
    Untrusted,
}

impl Authenticator {
    /// # Errors
    /// If the settings are invalid.
    pub fn new(
        settings: &AuthenticationSettings,
        issuer: Arc<TokenIssuer>,
    ) -> Result<Self, AuthenticationConfigError> {
        Self::from_settings(settings, issuer).map_err(AuthenticationConfigError)
    }

    fn from_settings(settings: &AuthenticationSettings, issuer: Arc<TokenIssuer>) -> Result<Self, String> {
        let token_file = match &settings.token_file {
            None => TokenFile::default(),
            Some(path) => {
                let failed = |why: String| format!("cannot use the token file {}: {why}", path.display());
                let text = std::fs::read_to_string(path).map_err(|error| failed(error.to_string()))?;
                TokenFile::parse(&text).map_err(failed)?
            }
        };
        let providers = match (&settings.config_file, &settings.oidc) {
            (Some(_), Some(_)) => {
                return Err("authentication-config file and oidc-* flags are mutually exclusive".into());
            }
            (Some(path), None) => Providers::of_file(path, issuer.issuer())?,
            (None, Some(oidc)) => Providers::of_flags(oidc, issuer.issuer())?,
            (None, None) => Providers::default(),
        };
        Ok(Self {
            anonymous: Anonymous::new(settings.refuses_anonymous, &providers)?,
            token_file,
            providers: Arc::new(providers),
            reviews: settings.reviews.as_ref().map(TokenReviews::open).transpose()?,
            issuer,
            lent: LentTokens::default(),
            signed: Mutex::default(),
        })
    }

    pub fn issuer(&self) -> &Arc<TokenIssuer> {
        &self.issuer
    }

    /// A token that this server takes for `user`. It passes no TokenReview.
    pub fn lend(&self, user: Arc<User>) -> LentToken {
        self.lent.lend(user)
    }

    /// The identity providers, which have to be kept up to date.
    pub fn providers(&self) -> &Arc<Providers> {
        &self.providers
    }

    /// The user who sent a request for `path`. A bearer token only counts if the certificate names no user.
    ///
    /// # Errors
    /// The credentials are invalid, or there are none and `path` requires some.
    pub async fn authenticate(
        &self,
        certificate: &ClientCertificate,
        path: &str,
        headers: &HeaderMap,
        store: &Store,
    ) -> Result<Arc<User>, Unauthenticated> {
        if let ClientCertificate::User(user) = certificate {
            return if is_node_of_another_host(user, store) {
                Err(Unauthenticated)
            } else {
                Ok(user.clone())
            };
        }
        let Some(token) = bearer(headers) else {
            let anonymous =
                self.anonymous.as_ref().filter(|_| matches!(certificate, ClientCertificate::Missing));
            let anonymous = anonymous.filter(|anonymous| anonymous.is_for(path));
            return anonymous.map(|anonymous| anonymous.user.clone()).ok_or(Unauthenticated);
        };
        if let Some(user) = self.lent.user(&token) {
            return Ok(user);
        }
        let audiences = self.issuer.api_audiences();
        match Box::pin(self.authenticate_token(&token, &audiences, store)).await {
            Ok(accepted) => Ok(Arc::new(accepted.user)),
            Err(why) => {
                tracing::debug!(%why, "a bearer token was rejected");
                Err(Unauthenticated)
            }
        }
    }

    /// Adds warnings and audit annotations about a request's token; `user` is `None` if it was rejected.
    pub fn add_notes(
        &self,
        user: Option<&User>,
        certificate: &ClientCertificate,
        headers: &HeaderMap,
        store: &Store,
        notes: &Notes,
    ) {
        // Clients are only warned about tokens from Secrets, whose users have no `extra`. So most requests return here.
        let is_heard = notes.is_recorded() || user.is_some_and(|user| user.extra.is_empty());
        if !is_heard || matches!(certificate, ClientCertificate::User(_)) {
            return;
        }
        if let Some(text) = bearer(headers) {
            self.issuer.add_notes(&text, user.is_some(), &store.snapshot(), Timestamp::now(), notes);
        }
    }

    /// The user of a token that is meant for at least one of `audiences`. The result has the audiences that
    /// match.
    ///
    /// # Errors
    /// Why the token is rejected.
    pub async fn authenticate_token(
        &self,
        text: &str,
        audiences: &[String],
        store: &Store,
    ) -> Result<AuthenticatedToken, TokenError> {
        match (self.authenticate_without_webhook(text, audiences, store).await, &self.reviews) {
            (Err(why), Some(reviews)) => {
                // Boxed, to keep the futures of other requests small.
                let own = self.issuer.api_audiences();
                let accepted = Box::pin(reviews.authenticate(text, audiences, &own)).await;
                accepted.map_err(|more| TokenError(format!("[{why}, {more}]")))
            }
            (accepted, _) => accepted.map_err(TokenError),
        }
    }

    /// Like [`Authenticator::authenticate_token`], but without the token review webhook.
    async fn authenticate_without_webhook(
        &self,
        text: &str,
        audiences: &[String],
        store: &Store,
    ) -> Result<AuthenticatedToken, String> {
        let now = Timestamp::now();
        let for_api = |user: User| AuthenticatedToken { user, audiences: self.issuer.api_audiences() };
        let accepted = if let Some(user) = self.token_file.user(text) {
            for_api(user.clone())
        } else if let Some(token) = Token::parse(text) {
            self.authenticate_signed(&token, text, &store.snapshot(), now).await?
        } else {
            let user = bootstrap_user(text, &store.snapshot(), now);
            for_api(user.ok_or("the token is of no known kind")?)
        };
        let common: Vec<String> =
            accepted.audiences.iter().filter(|audience| audiences.contains(audience)).cloned().collect();
        if common.is_empty() {
            return Err(format!(
                "token audiences {:?} is invalid for the target audiences {audiences:?}",
                accepted.audiences
            ));
        }
        Ok(AuthenticatedToken { audiences: common, ..accepted })
    }

    async fn authenticate_signed(
        &self,
        token: &Token<'_>,
        text: &str,
        view: &Snapshot,
        now: Timestamp,
    ) -> Result<AuthenticatedToken, String> {
        if let Some(user) = self.providers.authenticate(token, now).await {
            return Ok(AuthenticatedToken { user: user?, audiences: self.issuer.api_audiences() });
        }
        if !self.has_signed(token, text) {
            return Err("invalid signature".into());
        }
        self.issuer.authenticate(token, text, view, now)
    }

    fn has_signed(&self, token: &Token<'_>, text: &str) -> bool {
        let digest = Sha256::digest(text).into();
        let signed = || self.signed.lock();
        if signed().contains(&digest) {
            return true;
        }
        let is_ours = self.issuer.has_signed(token);
        if is_ours {
            let mut signed = signed();
            if signed.len() >= REMEMBERED {
                signed.clear();
            }
            signed.insert(digest);
        }
        is_ours
    }
}

/// The bearer token of a request. As in Kubernetes it starts after the first space and ends at the next one.
/// Bytes that are not UTF-8 still count as a token, though an invalid one, so that the request is not
/// anonymous.
fn bearer(headers: &HeaderMap) -> Option<Cow<'_, str>> {
    let value = headers.get(header::AUTHORIZATION)?.as_bytes().trim_ascii();
    let mut parts = value.split(|byte| *byte == b' ');
    let (scheme, token) = (parts.next()?, parts.next()?);
    (scheme.eq_ignore_ascii_case(b"bearer") && !token.is_empty()).then(|| String::from_utf8_lossy(token))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn headers(authorization: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        if !authorization.is_empty() {
            let value = HeaderValue::from_bytes(authorization.as_bytes());
            headers.insert(header::AUTHORIZATION, value.expect("a value"));
        }
        headers
    }

    #[tokio::test]
    async fn a_request_is_authenticated_by_its_token_or_certificate() {
        let dir = tempfile::tempdir().expect("a directory");
        let token_file = dir.path().join("tokens");
        std::fs::write(&token_file, "t1,jane,7,devs\n").expect("written");
        let issuer = Arc::new(TokenIssuer::open(dir.path(), "cluster.local").expect("a key"));
        let settings = |refuses_anonymous| AuthenticationSettings {
            refuses_anonymous,
            token_file: Some(token_file.clone()),
            ..AuthenticationSettings::default()
        };
        let open = Authenticator::new(&settings(false), issuer.clone()).expect("usable");
        let strict = Authenticator::new(&settings(true), issuer).expect("usable");
        let root = || ClientCertificate::User(Arc::new(User::new("root", vec![])));
        let store = Store::in_memory();
        let cases = [
            (&open, ClientCertificate::Missing, "", Some("system:anonymous")),
            (&strict, ClientCertificate::Missing, "", None),
            (&open, ClientCertificate::Missing, "Basic abc", Some("system:anonymous")),
            (&open, ClientCertificate::Missing, "Bearer t1", Some("jane")),
            (&strict, ClientCertificate::Missing, "bearer t1", Some("jane")),
            (&open, ClientCertificate::Missing, "Bearer t1 more", Some("jane")),
            (&open, ClientCertificate::Missing, "Bearer  t1", Some("system:anonymous")),
            (&open, ClientCertificate::Missing, "Bearer t2", None),
            (&open, ClientCertificate::Missing, "Bearer tü", None),
            (&open, ClientCertificate::Missing, "Bearer a.b.c", None),
            (&open, ClientCertificate::Missing, "Bearer abcdef.0123456789abcdef", None),
            (&open, root(), "", Some("root")),
            (&open, root(), "Bearer t2", Some("root")),
            (&open, ClientCertificate::Untrusted, "", None),
            (&open, ClientCertificate::Untrusted, "Bearer t1", Some("jane")),
        ];
        for (authenticator, certificate, authorization, expected) in cases {
            let user =
                authenticator.authenticate(&certificate, "/api", &headers(authorization), &store).await;
            assert_eq!(user.ok().map(|user| user.name.to_string()).as_deref(), expected, "{authorization}");
        }
    }

    #[tokio::test]
    async fn the_configuration_file_can_limit_anonymous_requests_to_paths() {
        let dir = tempfile::tempdir().expect("a directory");
        let issuer = Arc::new(TokenIssuer::open(dir.path(), "cluster.local").expect("a key"));
        let file = dir.path().join("config");
        let text = "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration\nanonymous:\n  \
                    enabled: true\n  conditions: [{path: /livez}]\n";
        std::fs::write(&file, text).expect("written");
        let settings =
            AuthenticationSettings { config_file: Some(file), ..AuthenticationSettings::default() };
        let authenticator = Authenticator::new(&settings, issuer.clone()).expect("usable");
        for (path, is_enough) in [("/livez", true), ("/livez/ping", false), ("/api", false)] {
            let store = Store::in_memory();
            let user = authenticator
                .authenticate(&ClientCertificate::Missing, path, &HeaderMap::new(), &store)
                .await;
            assert_eq!(user.is_ok(), is_enough, "{path}");
        }
        let contradiction = AuthenticationSettings { refuses_anonymous: true, ..settings };
        assert!(Authenticator::new(&contradiction, issuer).is_err());
    }

    #[test]
    fn a_missing_token_file_is_an_error() {
        let dir = tempfile::tempdir().expect("a directory");
        let issuer = Arc::new(TokenIssuer::open(dir.path(), "cluster.local").expect("a key"));
        let token_file = Some(dir.path().join("none"));
        let settings = AuthenticationSettings { token_file, ..AuthenticationSettings::default() };
        assert!(Authenticator::new(&settings, issuer).is_err());
    }
}
