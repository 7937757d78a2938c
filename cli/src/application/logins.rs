//! Refuses a deployment with a new login that would admit nobody.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use k8s_openapi::api::core::v1::{Secret, Service};
use naru_application::{Application, Login};
use naru_routing::{Passwords, PasswordsError};

use super::{api::ApplicationApi, retry::retry};

/// A login that `before` has already is not checked, so that its fault does not hold up a new version. Neither is one
/// whose service is among the `members` that are deployed with it.
pub async fn check(
    api: &ApplicationApi,
    before: Option<&Application>,
    wanted: &Application,
    members: &BTreeSet<&str>,
) -> anyhow::Result<()> {
    let is_new = |login: &&Login| before.is_none_or(|before| !before.spec.logins.contains(login));
    for login in wanted.spec.logins.iter().filter(is_new) {
        let checked = match (&login.passwords, &login.service) {
            (Some(secret), _) => check_passwords(api, secret).await,
            (None, Some(service)) if members.contains(service.as_str()) => Ok(()),
            (None, service) => check_service(api, service.as_deref().unwrap_or_default()).await,
        };
        checked.with_context(|| format!("the login for {} would admit nobody", login.path()))?;
    }
    Ok(())
}

async fn check_passwords(api: &ApplicationApi, name: &str) -> anyhow::Result<()> {
    let secrets = api.namespaced::<Secret>();
    let secret =
        retry(|| secrets.get_opt(name)).await.with_context(|| format!("cannot read the Secret {name}"))?;
    let secret = secret.with_context(|| {
        format!(
            "the Secret {name} {}: create it with `htpasswd -nB USER | kubectl create secret generic {name} -n {} \
             --from-file=auth=/dev/stdin`",
            PasswordsError::NoSecret,
            api.application.namespace
        )
    })?;
    Passwords::from_secret(&secret).map(drop).map_err(|error| anyhow::anyhow!("the Secret {name} {error}"))
}

async fn check_service(api: &ApplicationApi, name: &str) -> anyhow::Result<()> {
    let (services, applications) = (api.namespaced::<Service>(), api.namespaced::<Application>());
    let (service, application) =
        tokio::try_join!(retry(|| services.get_opt(name)), retry(|| applications.get_opt(name)))
            .with_context(|| format!("cannot read the Service {name}"))?;
    let service =
        service.with_context(|| format!("there is no application or Service {name}: deploy that first"))?;
    let mut ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ensure!(ports.any(|port| port.port == 80), "the Service {name} has no port 80");
    ensure!(
        application.is_none_or(|application| !application.spec.stopped && application.serving().is_some()),
        "{name} does not serve: see `naru status {name}`"
    );
    Ok(())
}
