//! Checks tokens of an OpenID Connect provider.
//!
//! The provider's keys are fetched over HTTPS when no known key has signed a token. That happens at most
//! every few seconds, so that clients cannot make the server flood the provider.
//!
//! Specifications:
//! - <https://openid.net/specs/openid-connect-core-1_0.html>
//! - <https://openid.net/specs/openid-connect-discovery-1_0.html>

use std::{path::PathBuf, time::Duration};

use arc_swap::ArcSwap;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::{Client, connect::HttpConnector};
use k8s_openapi::jiff::Timestamp;
use naru_error_chain::with_sources;
use serde_json::Value;
use tokio::{sync::Mutex, time::Instant};

use super::{
    accounts::Audiences,
    claims::Mapping,
    config::{ClaimMappings, ClaimOrExpression, ClaimValidationRule, Issuer, JwtAuthenticator},
    jwt::{PublicKey, Token},
};
use crate::{auth::User, trust::client_tls};

const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const FETCH_PACE: Duration = Duration::from_secs(5);
const MAX_DOCUMENT: usize = 1 << 20;
/// Allowed clock skew between the provider and this server.
const LEEWAY_SECONDS: i64 = 10;

/// An OpenID Connect provider, as in the `--oidc-*` flags of kube-apiserver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OidcSettings {
    /// The issuer URL, such as `https://accounts.example.com`.
    pub issuer: String,
    /// The audience that tokens must have.
    pub client_id: String,
    pub username_claim: String,
    /// The prefix of user names. `None` means the issuer and `#`, or nothing if the claim is `email`; `-` means
    /// nothing.
    pub username_prefix: Option<String>,
    pub groups_claim: Option<String>,
    pub groups_prefix: String,
    /// Claims with the values that a token must have.
    pub required_claims: Vec<(String, String)>,
    /// CA certificates for the connection to the provider; `None` for this host's.
    pub ca_file: Option<PathBuf>,
    pub algorithms: Vec<String>,
}

impl OidcSettings {
    /// Converts these settings to the structure of the configuration file.
    ///
    /// # Errors
    /// `ca_file` cannot be read.
    pub(super) fn authenticator(&self) -> Result<JwtAuthenticator, String> {
        let by = |claim: &str, prefix: &str| ClaimOrExpression {
            claim: claim.into(),
            prefix: Some(prefix.into()),
            expression: String::new(),
        };
        let groups = self.groups_claim.as_ref().map(|claim| by(claim, &self.groups_prefix));
        let required = self.required_claims.iter().map(|(claim, value)| ClaimValidationRule {
            claim: claim.clone(),
            required_value: value.clone(),
            ..ClaimValidationRule::default()
        });
        Ok(JwtAuthenticator {
            issuer: Issuer {
                url: self.issuer.clone(),
                audiences: vec![self.client_id.clone()],
                certificate_authority: self.ca()?,
                ..Issuer::default()
            },
            claim_validation_rules: required.collect(),
            claim_mappings: ClaimMappings {
                username: by(&self.username_claim, &self.user_prefix()),
                groups: groups.unwrap_or_default(),
                ..ClaimMappings::default()
            },
            user_validation_rules: Vec::new(),
        })
    }

    fn user_prefix(&self) -> String {
        match self.username_prefix.as_deref() {
            Some("-") => String::new(),
            Some(prefix) => prefix.into(),
            None if self.username_claim == "email" => String::new(),
            None => format!("{}#", self.issuer),
        }
    }

    /// The CA certificates as PEM; "" for this host's.
    fn ca(&self) -> Result<String, String> {
        let Some(path) = &self.ca_file else { return Ok(String::new()) };
        let unusable = |why: &str| format!("cannot use the OIDC CA {}: {why}", path.display());
        match std::fs::read_to_string(path) {
            // An empty file would select this host's CAs, which is not the intent of naming a file.
            Ok(pem) if pem.is_empty() => Err(unusable("it is empty")),
            Ok(pem) => Ok(pem),
            Err(error) => Err(unusable(&error.to_string())),
        }
    }
}

/// A trusted provider, with its current keys.
pub struct Oidc {
    /// The `iss` claim of its tokens.
    issuer: String,
    discovery_url: String,
    /// Audiences, of which a token must have at least one.
    audiences: Vec<String>,
    /// Accepted signature algorithms; empty for any.
    algorithms: Vec<String>,
    mapping: Mapping,
    client: Client<HttpsConnector<HttpConnector>, Empty<Bytes>>,
    /// The provider's public keys with their ids.
    keys: ArcSwap<Vec<(String, PublicKey)>>,
    /// When the keys were last fetched. Locked while they are fetched, so that requests do not fetch them
    /// twice.
    fetched: Mutex<Option<Instant>>,
}

impl Oidc {
    /// # Errors
    /// If the CA certificates are invalid.
    pub fn new(issuer: &Issuer, mapping: Mapping, algorithms: Vec<String>) -> Result<Self, String> {
        let tls = client_tls(issuer.certificate_authority.as_bytes())
            .map_err(|why| format!("cannot use the CA of {}: {why}", issuer.url))?;
        let connector = hyper_rustls::HttpsConnectorBuilder::new()
            .with_tls_config(tls.with_no_client_auth())
            .https_only()
            .enable_http1()
            .wrap_connector(naru_http_client::tcp_connector(None));
        let discovery_url = match issuer.discovery_url.as_str() {
            "" => format!("{}/.well-known/openid-configuration", issuer.url.trim_end_matches('/')),
            url => url.to_owned(),
        };
        Ok(Self {
            issuer: issuer.url.clone(),
            discovery_url,
            audiences: issuer.audiences.clone(),
            algorithms,
            mapping,
            client: naru_http_client::builder().build(connector),
            keys: ArcSwap::default(),
            fetched: Mutex::default(),
        })
    }

    pub fn issuer(&self) -> &str {
        &self.issuer
    }

    /// The user of a token of this issuer, checked at the time `now`.
    ///
    /// # Errors
    /// Why the token is rejected.
    pub async fn user(&self, token: &Token<'_>, now: Timestamp) -> Result<User, String> {
        if !self.algorithms.is_empty()
            && !self.algorithms.iter().any(|algorithm| algorithm == token.algorithm())
        {
            return Err(format!("oidc: unexpected signature algorithm {:?}", token.algorithm()));
        }
        let claims: Value = token.claims().ok_or("oidc: malformed claims")?;
        let audiences: Option<Audiences> = serde_json::from_value(claims["aud"].clone()).ok();
        let is_ours = |audiences: &Audiences| {
            audiences.as_slice().iter().any(|audience| self.audiences.contains(audience))
        };
        if !audiences.as_ref().is_some_and(is_ours) {
            return Err("oidc: the token is for another audience".into());
        }
        let expires = claims["exp"].as_i64().ok_or("oidc: the token has no expiry")?;
        if now.as_second() >= expires + LEEWAY_SECONDS {
            return Err("oidc: token is expired".into());
        }
        if claims["nbf"].as_i64().is_some_and(|from| now.as_second() + LEEWAY_SECONDS < from) {
            return Err("oidc: the token is not valid yet".into());
        }
        if !self.has_signed(token).await? {
            return Err("oidc: failed to verify signature".into());
        }
        self.mapping.user(&claims)
    }

    /// Fetches the provider's keys, even if some are cached.
    ///
    /// # Errors
    /// Why the keys cannot be fetched.
    pub async fn refresh(&self) -> Result<(), String> {
        let mut fetched = self.fetched.lock().await;
        *fetched = Some(Instant::now());
        self.keys.store(self.fetch_keys().await?.into());
        Ok(())
    }

    async fn has_signed(&self, token: &Token<'_>) -> Result<bool, String> {
        if self.has_key_of(token) {
            return Ok(true);
        }
        let mut fetched = self.fetched.lock().await;
        // Another request may have fetched the key while this one waited for the lock.
        if self.has_key_of(token) {
            return Ok(true);
        }
        if fetched.is_some_and(|at| at.elapsed() <= FETCH_PACE) {
            return Ok(false);
        }
        *fetched = Some(Instant::now());
        self.keys.store(self.fetch_keys().await?.into());
        Ok(self.has_key_of(token))
    }

    /// Whether a known key has signed the token.
    fn has_key_of(&self, token: &Token<'_>) -> bool {
        let is_wanted = |id: &str| token.key_id().is_empty() || token.key_id() == id;
        self.keys.load().iter().any(|(id, key)| is_wanted(id) && token.is_signed_by(key))
    }

    async fn fetch_keys(&self) -> Result<Vec<(String, PublicKey)>, String> {
        let about = self.fetch(&self.discovery_url).await?;
        if about["issuer"] != self.issuer.as_str() {
            return Err(format!("oidc: the provider calls itself {}", about["issuer"]));
        }
        let url = about["jwks_uri"].as_str().ok_or("oidc: the provider names no jwks_uri")?;
        let set = self.fetch(url).await?;
        let key = |jwk: &Value| {
            Some((jwk["kid"].as_str().unwrap_or_default().to_owned(), PublicKey::from_jwk(jwk)?))
        };
        Ok(set["keys"].as_array().into_iter().flatten().filter_map(key).collect())
    }

    async fn fetch(&self, url: &str) -> Result<Value, String> {
        let failed = |what: String| format!("oidc: cannot get {url}: {what}");
        let uri: http::Uri = url.parse().map_err(|_| failed("not a URL".into()))?;
        let exchange = async {
            let response = self.client.get(uri).await.map_err(|error| failed(with_sources(&error)))?;
            if !response.status().is_success() {
                return Err(failed(response.status().to_string()));
            }
            let body = Limited::new(response.into_body(), MAX_DOCUMENT).collect().await;
            let body = body.map_err(|error| failed(error.to_string()))?.to_bytes();
            serde_json::from_slice(&body).map_err(|error| failed(error.to_string()))
        };
        tokio::time::timeout(FETCH_TIMEOUT, exchange)
            .await
            .map_err(|_| failed("no response in time".into()))?
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::super::{config::AuthenticationConfiguration, jwt::SigningKey};
    use super::*;
    use crate::auth::testing::Server;

    /// Trusts a provider that serves the current `keys` over HTTPS.
    async fn open_provider(keys: Arc<ArcSwap<Value>>) -> Oidc {
        let server = Server::start(move |path, _| match path {
            "/keys" => json!({ "keys": **keys.load() }),
            _ => json!({ "issuer": "https://a.example", "jwks_uri": "SERVER/keys" }),
        })
        .await;
        let issuer = json!({
            "url": "https://a.example",
            "discoveryURL": format!("{}/about", server.url),
            "certificateAuthority": server.ca,
            "audiences": ["naru", "other"],
            "audienceMatchPolicy": "MatchAny",
        });
        let username = json!({ "claim": "sub", "prefix": "a#" });
        let config = json!({ "jwt": [{ "issuer": issuer, "claimMappings": { "username": username } }] });
        let config: AuthenticationConfiguration = naru_model::json::from_value(&config).expect("well-formed");
        let mapping = config.mappings("").expect("usable").remove(0);
        Oidc::new(&config.jwt[0].issuer, mapping, vec!["ES256".into()]).expect("usable")
    }

    fn key() -> SigningKey {
        SigningKey::from_pem(&SigningKey::generate().expect("a key")).expect("usable")
    }

    #[tokio::test]
    async fn an_oidc_token_authenticates_its_user() {
        let (key, stranger) = (key(), key());
        let oidc = open_provider(Arc::new(ArcSwap::from_pointee(json!([key.jwk()])))).await;
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().expect("a time");
        let authenticate = async |key: &SigningKey, changes: Value| {
            let mut claims = json!({ "aud": "naru", "exp": now.as_second() + 60, "sub": "jane" });
            json_patch::merge(&mut claims, &changes);
            let text = key.sign(&claims);
            oidc.user(&Token::parse(&text).expect("well-formed"), now).await
        };
        let user = authenticate(&key, json!({ "aud": ["x", "other"] })).await.expect("accepted");
        assert_eq!(*user.name, *"a#jane");
        let refused = [
            (json!({ "aud": ["x"] }), "oidc: the token is for another audience"),
            (json!({ "exp": now.as_second() - 60 }), "oidc: token is expired"),
            (json!({ "exp": null }), "oidc: the token has no expiry"),
            (json!({ "nbf": now.as_second() + 60 }), "oidc: the token is not valid yet"),
            (json!({ "sub": null }), "oidc: parse username claims \"sub\": claim not present"),
        ];
        for (changes, expected) in refused {
            assert_eq!(authenticate(&key, changes).await.expect_err("refused"), expected);
        }
        assert_eq!(
            authenticate(&stranger, json!({})).await.expect_err("refused"),
            "oidc: failed to verify signature"
        );
    }

    #[tokio::test]
    async fn rotated_oidc_keys_are_fetched_even_with_a_reused_key_id() {
        let (old, new) = (key(), key());
        let mut namesake = old.jwk();
        namesake["kid"] = new.jwk()["kid"].clone();
        let keys = Arc::new(ArcSwap::from_pointee(json!([namesake])));
        let oidc = open_provider(keys.clone()).await;
        let text = new.sign(&json!({}));
        let is_authenticated =
            async || oidc.has_signed(&Token::parse(&text).expect("well-formed")).await.expect("a response");
        assert!(!is_authenticated().await);
        keys.store(Arc::new(json!([new.jwk()])));
        assert!(!is_authenticated().await, "it is too early to retry");
        *oidc.fetched.lock().await = None;
        assert!(is_authenticated().await);
    }

    #[test]
    fn oidc_flags_give_the_same_settings_as_a_configuration_file() {
        let settings = |claim: &str, prefix: Option<&str>| OidcSettings {
            issuer: "https://a".into(),
            client_id: "naru".into(),
            username_claim: claim.into(),
            username_prefix: prefix.map(Into::into),
            groups_claim: Some("groups".into()),
            groups_prefix: "a:".into(),
            required_claims: vec![("hd".into(), "shop.example".into())],
            ca_file: None,
            algorithms: vec!["RS256".into()],
        };
        for (claim, prefix, expected) in [
            ("sub", None, "https://a#"),
            ("email", None, ""),
            ("sub", Some("-"), ""),
            ("sub", Some("x:"), "x:"),
        ] {
            let said = settings(claim, prefix).authenticator().expect("no file is needed");
            assert_eq!(said.claim_mappings.username.prefix.as_deref(), Some(expected), "{claim} {prefix:?}");
        }
        let jwt = vec![settings("sub", None).authenticator().expect("no file is needed")];
        let config = AuthenticationConfiguration { jwt, anonymous: None };
        let claims = json!({ "sub": "jane", "hd": "shop.example", "groups": "devs" });
        let user = config.mappings("").expect("usable")[0].user(&claims).expect("a user");
        assert_eq!(*user.groups, ["a:devs", "system:authenticated"]);
        let missing = OidcSettings { ca_file: Some("none".into()), ..settings("sub", None) };
        assert!(missing.authenticator().is_err());
    }
}
