//! All trusted identity providers, from the flags or from a configuration file, which may change.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwap;
use k8s_openapi::jiff::Timestamp;
use serde::Deserialize;

use super::{
    config::{Anonymous, AuthenticationConfiguration},
    jwt::Token,
    oidc::{Oidc, OidcSettings},
};
use crate::{
    auth::{User, config},
    log_limit::LogLimiter,
};

/// Time between two attempts to reach a new provider.
const RETRY: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct Providers {
    current: ArcSwap<Vec<Arc<Oidc>>>,
    file: Option<File>,
    /// The issuer of the cluster's own tokens, which no provider may have.
    own_issuer: String,
    refused: LogLimiter,
}

struct File {
    path: PathBuf,
    /// The file's contents at start-up.
    text: String,
    /// The settings for anonymous requests, which cannot change while the server runs.
    anonymous: Option<Anonymous>,
}

#[derive(Deserialize)]
struct IssuerClaim {
    iss: String,
}

impl Providers {
    /// # Errors
    /// The problem with the settings.
    pub fn of_flags(settings: &OidcSettings, own_issuer: &str) -> Result<Self, String> {
        let config = AuthenticationConfiguration { jwt: vec![settings.authenticator()?], anonymous: None };
        let current = build(&config, own_issuer, &settings.algorithms)?;
        Ok(Self { current: ArcSwap::from_pointee(current), ..Self::default() })
    }

    /// # Errors
    /// The problem with the file.
    pub fn of_file(path: &Path, own_issuer: &str) -> Result<Self, String> {
        let failed = |why: String| {
            format!("the authentication configuration {} cannot be used: {why}", path.display())
        };
        let text = std::fs::read_to_string(path).map_err(|error| failed(error.to_string()))?;
        let (current, anonymous) = read(&text, own_issuer).map_err(failed)?;
        let file = File { path: path.to_owned(), text, anonymous };
        Ok(Self {
            current: ArcSwap::from_pointee(current),
            file: Some(file),
            own_issuer: own_issuer.into(),
            refused: LogLimiter::default(),
        })
    }

    /// The file's settings for requests without credentials.
    pub fn anonymous(&self) -> Option<&Anonymous> {
        self.file.as_ref()?.anonymous.as_ref()
    }

    /// The user of a token, checked at the time `now`; `None` if its issuer is not one of the providers.
    pub async fn authenticate(&self, token: &Token<'_>, now: Timestamp) -> Option<Result<User, String>> {
        let provider = self.issuer_of(token)?;
        // Boxed, to keep the futures of other tokens small.
        let user = Box::pin(provider.user(token, now)).await;
        Some(user.inspect_err(|why| self.refused(provider.issuer(), why)))
    }

    fn issuer_of(&self, token: &Token<'_>) -> Option<Arc<Oidc>> {
        let current = self.current.load();
        if current.is_empty() {
            return None;
        }
        let IssuerClaim { iss } = token.claims()?;
        current.iter().find(|provider| provider.issuer() == iss).cloned()
    }

    /// Logs why a provider's token was rejected, with a rate limit. Operators have no other trace, as clients are only
    /// told that they are not authorized.
    fn refused(&self, issuer: &str, why: &str) {
        if let Some(count) = self.refused.count_event() {
            tracing::warn!(
                count,
                issuer,
                why,
                "tokens of an OIDC provider were rejected; `why` is the reason for the last one"
            );
        }
    }

    /// Reloads the file whenever it changes. Returns immediately if there is no file; otherwise never returns.
    pub async fn follow(&self) {
        let Some(file) = &self.file else { return };
        let mut text = config::next_text(&file.path, &file.text).await;
        loop {
            let trying = async {
                self.take_over(&text, file).await;
                std::future::pending::<String>().await
            };
            // If the file changes again, attempts with the old text are cancelled.
            text = tokio::select! {
                newer = config::next_text(&file.path, &text) => newer,
                never = trying => never,
            };
        }
    }

    /// Switches to the providers in `text` once all of them respond. Until then the previous ones stay.
    async fn take_over(&self, text: &str, file: &File) {
        let read = read(text, &self.own_issuer).and_then(|(providers, anonymous)| {
            if anonymous == file.anonymous {
                Ok(providers)
            } else {
                Err("anonymous: Forbidden: changed from initial configuration file".into())
            }
        });
        let providers = match read {
            Ok(providers) => providers,
            Err(error) => {
                tracing::error!(error, "the authentication configuration from before stays in force");
                return;
            }
        };
        for provider in &providers {
            while let Err(error) = provider.refresh().await {
                tracing::error!(error, "the authentication configuration from before stays in force for now");
                tokio::time::sleep(RETRY).await;
            }
        }
        self.current.store(Arc::new(providers));
        tracing::info!("reloaded the authentication configuration");
    }
}

fn read(text: &str, own_issuer: &str) -> Result<(Vec<Arc<Oidc>>, Option<Anonymous>), String> {
    let config: AuthenticationConfiguration = config::parse(text, "AuthenticationConfiguration")?;
    // A file cannot restrict the signature algorithms.
    Ok((build(&config, own_issuer, &[])?, config.anonymous))
}

fn build(
    config: &AuthenticationConfiguration,
    own_issuer: &str,
    algorithms: &[String],
) -> Result<Vec<Arc<Oidc>>, String> {
    let mut providers = Vec::new();
    for (authenticator, mapping) in config.jwt.iter().zip(config.mappings(own_issuer)?) {
        let provider = Oidc::new(&authenticator.issuer, mapping, algorithms.to_vec())?;
        providers.push(Arc::new(provider));
    }
    Ok(providers)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{super::jwt::SigningKey, *};
    use crate::auth::testing::Server;

    /// The text of a configuration file with these issuers.
    fn file(issuers: &[&Value], anonymous: Value) -> String {
        let username = json!({ "username": { "claim": "sub", "prefix": "" } });
        let jwt: Vec<Value> =
            issuers.iter().map(|issuer| json!({ "issuer": issuer, "claimMappings": username })).collect();
        json!({
            "apiVersion": "apiserver.config.k8s.io/v1",
            "kind": "AuthenticationConfiguration",
            "jwt": jwt,
            "anonymous": anonymous,
        })
        .to_string()
    }

    #[tokio::test]
    async fn only_a_valid_authentication_file_replaces_the_providers() {
        let key = SigningKey::from_pem(&SigningKey::generate().expect("a key")).expect("usable");
        let jwk = key.jwk();
        let server = Server::start(move |path, _| match path {
            "/keys" => json!({ "keys": [jwk] }),
            path => json!({ "issuer": format!("https:/{path}"), "jwks_uri": "SERVER/keys" }),
        })
        .await;
        let issuer = |name: &str| {
            json!({
                "url": format!("https://{name}"),
                "discoveryURL": format!("{}/{name}", server.url),
                "certificateAuthority": server.ca,
                "audiences": ["naru"],
            })
        };
        let (one, other) = (issuer("one"), issuer("other"));
        let place = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(place.path(), file(&[&one], Value::Null)).expect("written");
        let providers = Providers::of_file(place.path(), "https://own").expect("usable");
        let now = Timestamp::now();
        let text = key.sign(&json!({
            "iss": "https://other", "aud": "naru", "sub": "jane", "exp": now.as_second() + 60,
        }));
        let token = Token::parse(&text).expect("well-formed");
        let begun = providers.file.as_ref().expect("there is one");
        for wrong in [
            "kind: Pod".to_owned(),
            file(&[&other, &other], Value::Null),
            file(&[&other], json!({ "enabled": true })),
        ] {
            providers.take_over(&wrong, begun).await;
            assert!(providers.authenticate(&token, now).await.is_none(), "{wrong}");
        }
        providers.take_over(&file(&[&one, &other], Value::Null), begun).await;
        let user = providers.authenticate(&token, now).await.expect("it is a provider's").expect("accepted");
        assert_eq!(*user.name, *"jane");
    }
}
