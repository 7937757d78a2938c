//! The login with which nodes pull an application's image from a private registry.
//!
//! Only a login that the user gives to this command reaches the cluster. That of `docker login` often has the right to push.

use anyhow::{Context as _, bail, ensure};
use k8s_openapi::{ByteString, api::core::v1::Secret};
use kube::api::PostParams;
use naru_model::image_name;
use naru_oci_fallback::PullAuth;
use naru_project::{DataUse, Existing, Inputs};
use serde_json::{Value, json};

use super::api::ApplicationApi;
use crate::{args::Login, retry::retry};

const CONFIG_KEY: &str = ".dockerconfigjson";

/// The login of `--username` and `--password-stdin`.
pub struct NewLogin {
    registry: String,
    username: String,
    password: String,
}

impl NewLogin {
    /// Reads the password for the registry of `image`. `None` without the flags.
    pub fn read(flags: &Login, image: &str) -> anyhow::Result<Option<Self>> {
        let Some(username) = flags.username.clone() else { return Ok(None) };
        ensure!(
            image_name::namespace(image).is_none(),
            "this program is uploaded to the cluster, so no node needs a registry's login: leave out --username"
        );
        let registry = image_name::registry(image).unwrap_or(image_name::DEFAULT_REGISTRY).to_owned();
        Ok(Some(Self { registry, username, password: Login::read_password()? }))
    }

    pub fn auth(&self) -> PullAuth {
        PullAuth::Basic { username: self.username.clone(), password: self.password.clone() }
    }

    /// Fails if the image could not be read with this login. It must not replace one that the serving version needs.
    pub fn check(&self, data_use: &DataUse) -> anyhow::Result<()> {
        if let DataUse::Unknown { reason } = data_use {
            bail!("cannot read the image as {}: {reason}", self.username);
        }
        Ok(())
    }

    /// Writes the application's pull secret. The logins for other registries stay, for rollbacks.
    pub async fn store(&self, api: &ApplicationApi) -> anyhow::Result<()> {
        let name = api.application.registry_logins();
        let mut secret = api.get::<Secret>(&name).await?.unwrap_or_else(|| Secret {
            metadata: api.application.metadata(&name),
            type_: Some("kubernetes.io/dockerconfigjson".into()),
            ..Secret::default()
        });
        let old: Value = serde_json::from_slice(config(&secret)).unwrap_or_default();
        let mut auths = old["auths"].as_object().cloned().unwrap_or_default();
        auths.insert(self.registry.clone(), json!({ "username": self.username, "password": self.password }));
        let new = ByteString(json!({ "auths": auths }).to_string().into_bytes());
        secret.data.get_or_insert_default().insert(CONFIG_KEY.into(), new);
        if secret.metadata.uid.is_none() {
            return api.create(&secret).await.map(drop);
        }
        let (secrets, params) = (api.namespaced::<Secret>(), PostParams::default());
        let written = retry(|| secrets.replace(&name, &params, &secret)).await;
        written.map(drop).with_context(|| format!("cannot write the Secret {name}"))
    }
}

/// The login for `image` in the application's pull secret, if that has one.
pub async fn stored(
    api: &ApplicationApi,
    inputs: &Inputs,
    existing: &Existing,
    image: &str,
) -> anyhow::Result<Option<PullAuth>> {
    let current =
        existing.application.as_ref().and_then(|current| current.spec.version.image_pull_secret.as_deref());
    let Some(name) = inputs.image_pull_secret(current) else { return Ok(None) };
    let secrets = api.namespaced::<Secret>();
    let secret =
        retry(|| secrets.get_opt(name)).await.with_context(|| format!("cannot read the Secret {name}"))?;
    let auth = secret.map(|secret| naru_project::auth_in(config(&secret), image));
    Ok(auth.filter(|auth| !matches!(auth, PullAuth::Anonymous)))
}

fn config(secret: &Secret) -> &[u8] {
    secret
        .data
        .as_ref()
        .and_then(|data| data.get(CONFIG_KEY))
        .map(|bytes| bytes.0.as_slice())
        .unwrap_or_default()
}
