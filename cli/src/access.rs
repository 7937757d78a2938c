//! `naru access`: kubeconfigs for people and pipelines, each for one namespace.
//!
//! A grant is a ServiceAccount and a RoleBinding. Its tokens are stored nowhere, and are valid until the account expires or is deleted.
//! The accounts have a namespace of their own: the role `edit` can get tokens for all accounts of its namespace, so a user
//! could otherwise take a colleague's before being revoked.

mod pod_security;

use anyhow::{Context as _, bail, ensure};
use k8s_openapi::api::{
    authentication::v1::{TokenRequest, TokenRequestSpec},
    core::v1::{Namespace, ServiceAccount},
    rbac::v1::RoleBinding,
};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::{
    Api, ResourceExt as _,
    api::{DeleteParams, ListParams, Patch, PatchParams, PostParams},
};
use naru_access::auth::revocation::{EXPIRES, has_expired};
use serde::Serialize;
use serde_json::{Value, json};

use crate::{
    args::{AccessArgs, AccessCommand, OutputFormat, Role},
    cluster::{self, Cluster},
    kubeconfig, output,
    tenant::create_if_missing,
};

/// The namespace of the accounts.
const ACCOUNTS: &str = naru_access::auth::GRANTS_NAMESPACE;
/// The label of a grant's objects, with the value `true`.
const GRANT: &str = "access.naru.dev/grant";
/// The annotation of a grant's objects with the name as it was given.
const WHO: &str = "access.naru.dev/who";
/// A token's lifetime: ten years.
const TOKEN_SECONDS: i64 = 10 * 365 * 24 * 3600;

/// The access of one user to one namespace.
struct Grant<'a> {
    who: &'a str,
    namespace: &'a str,
}

/// A row of `naru access ls`.
#[derive(Serialize)]
struct ListedGrant {
    namespace: String,
    who: String,
    /// `None` if the RoleBinding is missing. The user can then log in, and do nothing.
    role: Option<String>,
    since: Option<String>,
    expires: Option<String>,
    expired: bool,
}

pub async fn run(args: AccessArgs) -> anyhow::Result<()> {
    let cluster = cluster::running(args.kubeconfig.as_deref()).await?;
    let namespace = args.namespace.as_deref().unwrap_or(&cluster.config.default_namespace);
    let outcome = match &args.command {
        AccessCommand::Grant { who, role, expires } => {
            Grant { who, namespace }.create(&cluster, *role, *expires).await
        }
        AccessCommand::Ls { output } => list(&cluster.client, args.namespace.as_deref(), *output).await,
        AccessCommand::Revoke { who } => Grant { who, namespace }.revoke(&cluster.client).await,
    };
    outcome.map_err(|error| match error.downcast_ref() {
        Some(kube::Error::Api(status)) if status.code == 403 => {
            error.context("`naru access` needs the kubeconfig of one of the cluster's administrators")
        }
        _ => error,
    })
}

/// The name under which `naru access` has granted `user`, such as `alice`. Other users keep their names.
pub fn short_name(user: &str) -> String {
    let account = user.strip_prefix("system:serviceaccount:").and_then(|rest| rest.split_once(':'));
    let who =
        account.filter(|(namespace, _)| *namespace == ACCOUNTS).and_then(|(_, name)| name.rsplit_once('.'));
    who.map_or_else(|| user.to_owned(), |(who, _)| who.replacen(".at.", "@", 1))
}

impl Grant<'_> {
    /// Unique, because the name of a namespace has no dot.
    fn account_name(&self) -> String {
        format!("{}.{}", self.who.replace('@', ".at."), self.namespace)
    }

    fn binding_name(&self) -> String {
        format!("{ACCOUNTS}.{}", self.who.replace('@', ".at."))
    }

    fn metadata(&self, name: &str) -> Value {
        json!({ "name": name, "labels": { GRANT: "true" }, "annotations": { WHO: self.who } })
    }

    /// Prints the kubeconfig.
    async fn create(
        &self,
        cluster: &Cluster,
        role: Option<Role>,
        lifetime: Option<SignedDuration>,
    ) -> anyhow::Result<()> {
        let (Self { who, namespace }, client) = (self, &cluster.client);
        ensure!(
            ![ACCOUNTS, "kube-system"].contains(namespace),
            "access to {namespace} is access to more than one namespace: share an administrator's kubeconfig instead"
        );
        ensure!(
            lifetime.is_none_or(|time| time.as_secs() <= TOKEN_SECONDS),
            "--expires must be at most 3650d"
        );
        let namespaces = Api::<Namespace>::all(client.clone());
        let Some(owner) = namespaces.get_opt(namespace).await? else {
            bail!("there is no namespace {namespace}: create it with `naru tenant create {namespace}`");
        };
        let entry = kubeconfig::remote_cluster_entry(cluster).await?;
        let bindings = Api::<RoleBinding>::namespaced(client.clone(), namespace);
        let current = bindings.get_opt(&self.binding_name()).await?.map(|binding| binding.role_ref.name);
        let role = role.map(Role::as_str).or(current.as_deref()).unwrap_or(Role::Edit.as_str());
        if role != Role::View.as_str() {
            pod_security::enforce_baseline(client, &owner).await?;
        }
        create_if_missing(&namespaces, json!({ "metadata": { "name": ACCOUNTS } })).await?;

        let accounts = Api::<ServiceAccount>::namespaced(client.clone(), ACCOUNTS);
        // A new account has another uid, so the kubeconfigs that have expired stay invalid.
        if accounts
            .get_opt(&self.account_name())
            .await?
            .is_some_and(|old| has_expired(&old, Timestamp::now()))
        {
            let deleted = accounts.delete(&self.account_name(), &DeleteParams::default()).await;
            deleted.context("cannot replace the expired grant")?;
        }
        let mut metadata = self.metadata(&self.account_name());
        metadata["ownerReferences"] =
            json!([{ "apiVersion": "v1", "kind": "Namespace", "name": namespace, "uid": owner.uid() }]);
        let account = json!({ "metadata": metadata, "automountServiceAccountToken": false });
        let mut account = create_if_missing(&accounts, account).await?;
        ensure!(
            account
                .owner_references()
                .iter()
                .any(|reference| Some(&reference.uid) == owner.metadata.uid.as_ref()),
            "{who} has a grant for an earlier namespace {namespace}: run `naru access revoke {who} -n {namespace}` first"
        );
        if let Some(lifetime) = lifetime {
            let time = format!("{:.0}", Timestamp::now() + lifetime);
            let patch = Patch::Merge(json!({ "metadata": { "annotations": { EXPIRES: time } } }));
            let patched = accounts.patch(&self.account_name(), &PatchParams::default(), &patch).await;
            account = patched.context("cannot set the expiry")?;
        }
        let expiry = account.annotations().get(EXPIRES).map(|time| format!("{time} or ")).unwrap_or_default();
        let role = self.bind(&bindings, role, current.as_deref()).await?;

        let spec =
            TokenRequestSpec { expiration_seconds: Some(TOKEN_SECONDS), ..TokenRequestSpec::default() };
        let request = TokenRequest { spec: Some(spec), ..TokenRequest::default() };
        let issued =
            accounts.create_token_request(&self.account_name(), &PostParams::default(), &request).await;
        let token = issued.context("cannot get a token")?.status.and_then(|status| status.token);
        let kubeconfig = self.kubeconfig(&entry, &token.context("the cluster has issued no token")?);
        output::say(serde_saphyr::to_string(&kubeconfig)?.trim_end())?;
        eprintln!(
            "naru: this kubeconfig has the role {role} in {namespace}, at {}, until {expiry}`naru access revoke {who} -n {namespace}`",
            entry["server"].as_str().unwrap_or_default()
        );
        Ok(())
    }

    /// Gives the account `role` in place of `current`. Returns the name of the role that is stored.
    async fn bind(
        &self,
        bindings: &Api<RoleBinding>,
        role: &str,
        current: Option<&str>,
    ) -> anyhow::Result<String> {
        let name = self.binding_name();
        // The role of a binding cannot change.
        if current.is_some_and(|current| current != role) {
            bindings.delete(&name, &DeleteParams::default()).await.context("cannot change the role")?;
        }
        let binding = json!({
            "metadata": self.metadata(&name),
            "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role },
            "subjects": [{ "kind": "ServiceAccount", "namespace": ACCOUNTS, "name": self.account_name() }],
        });
        Ok(create_if_missing(bindings, binding).await?.role_ref.name)
    }

    fn kubeconfig(&self, cluster: &Value, token: &str) -> Value {
        let name = format!("naru-{}", self.account_name());
        json!({
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": name,
            "contexts": [{ "name": name, "context": { "cluster": name, "user": name, "namespace": self.namespace } }],
            "clusters": [{ "name": name, "cluster": cluster }],
            "users": [{ "name": name, "user": { "token": token } }],
        })
    }

    async fn revoke(&self, client: &kube::Client) -> anyhow::Result<()> {
        let Self { who, namespace } = self;
        let is_deleted = |outcome: Result<(), kube::Error>| match outcome {
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(false),
            outcome => outcome.map(|()| true).with_context(|| format!("cannot revoke the access of {who}")),
        };
        let (accounts, bindings) = (
            Api::<ServiceAccount>::namespaced(client.clone(), ACCOUNTS),
            Api::<RoleBinding>::namespaced(client.clone(), namespace),
        );
        let options = DeleteParams::default();
        let had_account = is_deleted(accounts.delete(&self.account_name(), &options).await.map(drop))?;
        let had_binding = is_deleted(bindings.delete(&self.binding_name(), &options).await.map(drop))?;
        ensure!(
            had_account || had_binding,
            "{who} has no access to {namespace}: `naru access ls` lists who has"
        );
        output::say(format_args!(
            "revoked the access of {who} to {namespace}; change the secrets that {who} could read"
        ))
    }
}

async fn list(client: &kube::Client, namespace: Option<&str>, format: OutputFormat) -> anyhow::Result<()> {
    let labelled = ListParams::default().labels(&format!("{GRANT}=true"));
    let accounts = Api::<ServiceAccount>::namespaced(client.clone(), ACCOUNTS).list(&labelled).await?;
    let bindings = Api::<RoleBinding>::all(client.clone()).list(&labelled).await?.items;
    let listed = |account: &ServiceAccount| {
        let name = account.name_any();
        let grant = Grant { who: account.annotations().get(WHO)?, namespace: name.rsplit_once('.')?.1 };
        let binding = bindings.iter().find(|binding| {
            binding.metadata.namespace.as_deref() == Some(grant.namespace)
                && binding.name_any() == grant.binding_name()
        });
        namespace.is_none_or(|namespace| namespace == grant.namespace).then(|| ListedGrant {
            namespace: grant.namespace.into(),
            who: grant.who.into(),
            role: binding.map(|binding| binding.role_ref.name.clone()),
            since: account.metadata.creation_timestamp.as_ref().map(|time| time.0.to_string()),
            expires: account.annotations().get(EXPIRES).cloned(),
            expired: has_expired(account, Timestamp::now()),
        })
    };
    let mut grants: Vec<_> = accounts.iter().filter_map(listed).collect();
    grants.sort_by(|one, other| (&one.namespace, &one.who).cmp(&(&other.namespace, &other.who)));
    match format {
        OutputFormat::Json => output::say(format_args!("{:#}", json!(grants))),
        OutputFormat::Table => {
            let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".into());
            let row = |grant: ListedGrant| {
                let expires = if grant.expired { "expired".into() } else { or_dash(grant.expires) };
                [grant.namespace, grant.who, or_dash(grant.role), or_dash(grant.since), expires]
            };
            output::say(output::table(
                ["NAMESPACE", "WHO", "ROLE", "SINCE", "EXPIRES"],
                grants.into_iter().map(row),
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_history_shows_a_granted_user_by_the_given_name() {
        for who in ["alice", "ci.main", "bob@example.com"] {
            let account = Grant { who, namespace: "shop" }.account_name();
            assert_eq!(short_name(&format!("system:serviceaccount:{ACCOUNTS}:{account}")), who);
        }
        // A tenant can create an account of any name in its own namespace.
        let other = "system:serviceaccount:shop:alice.shop";
        assert_eq!(short_name(other), other);
    }
}
