//! Finds the namespace that `--namespace` and `--environment` choose, and creates that of a new environment.
//!
//! **Invariant:** `--environment` never reaches a namespace whose applications were all deployed without it. So a wrong name
//! cannot touch production, even if it spells production's namespace.

use anyhow::{Context as _, bail, ensure};
use k8s_openapi::api::core::v1::Namespace;
use kube::{Api, Client, api::ListParams};
use naru_application::{Application, names::ENVIRONMENT};
use naru_routing::entrance::TENANT;
use serde_json::json;

use crate::{
    args::NamespaceArgs,
    cluster::Cluster,
    retry::{retry, status_code},
    tenant::create_if_missing,
};

const FORBIDDEN: Option<u16> = Some(403);

/// The namespace for a command other than `naru deploy`.
pub async fn namespace(cluster: &Cluster, args: &NamespaceArgs) -> anyhow::Result<String> {
    let namespace = args.namespace_or(&cluster.config.default_namespace)?;
    if let Some(environment) = &args.environment {
        ensure!(
            !is_missing(&cluster.client, &namespace).await?,
            "the cluster has no environment {environment}, whose namespace would be {namespace}: correct the name, or \
             create it with `naru deploy --environment {environment}`"
        );
        check_applications(&cluster.client, &namespace, environment).await?;
        // A stranger's tenant can have the name that the environment spells, and would get the code and the secrets.
        let is_named = namespace == *args.namespace.as_ref().unwrap_or(&cluster.config.default_namespace);
        ensure!(
            is_named || !may_be_tenant(&cluster.client, &namespace).await?,
            "the namespace {namespace} may belong to another tenant: if it is your environment, add `-n {namespace}`"
        );
    }
    Ok(namespace)
}

/// Creates the namespace of an environment that has none, and fails for any other that is missing.
pub async fn create(cluster: &Cluster, args: &NamespaceArgs) -> anyhow::Result<()> {
    let (client, default) = (&cluster.client, &cluster.config.default_namespace);
    let namespace = args.namespace_or(default)?;
    if !is_missing(client, &namespace).await? {
        return Ok(());
    }
    let Some(environment) = &args.environment else {
        bail!(
            "the namespace {namespace} does not exist: create it with `kubectl create namespace {namespace}`, or use \
             --environment, which creates its own"
        );
    };
    let (api, base) = (Api::<Namespace>::all(client.clone()), args.namespace.as_ref().unwrap_or(default));
    ensure!(
        !may_be_tenant(client, base).await?,
        "{base} is a tenant, so its environments must be confined, too: run `naru tenant create {namespace}`, and give `-n {namespace}`"
    );
    create_if_missing(&api, json!({ "metadata": { "name": namespace } })).await?;
    eprintln!("naru: created the namespace {namespace} for the environment {environment}");
    Ok(())
}

/// Also true if the user may not read the namespace.
async fn may_be_tenant(client: &Client, name: &str) -> anyhow::Result<bool> {
    let api = Api::<Namespace>::all(client.clone());
    let found = match retry(|| api.get_opt(name)).await {
        Err(error) if status_code(&error) == FORBIDDEN => return Ok(true),
        found => found.with_context(|| format!("cannot read the namespace {name}"))?,
    };
    Ok(found.and_then(|found| found.metadata.labels).is_some_and(|labels| labels.contains_key(TENANT)))
}

/// False if the user may not know. Each later request then says which right is missing.
async fn is_missing(client: &Client, namespace: &str) -> anyhow::Result<bool> {
    let api = Api::<Namespace>::all(client.clone());
    match retry(|| api.get_opt(namespace)).await {
        Err(error) if status_code(&error) == FORBIDDEN => Ok(false),
        found => Ok(found.with_context(|| format!("cannot read the namespace {namespace}"))?.is_none()),
    }
}

async fn check_applications(client: &Client, namespace: &str, environment: &str) -> anyhow::Result<()> {
    let api = Api::<Application>::namespaced(client.clone(), namespace);
    let params = ListParams::default();
    let applications = match retry(|| api.list(&params)).await {
        Err(error) if status_code(&error) == FORBIDDEN => bail!(
            "you have no access to the namespace {namespace} of the environment {environment}: have an administrator \
             deploy it once, and run `naru access grant WHO -n {namespace}`"
        ),
        list => list.with_context(|| format!("cannot list the applications of {namespace}"))?.items,
    };
    let mark = json!([environment]).to_string();
    let is_marked = |application: &Application| {
        application.metadata.annotations.as_ref().and_then(|all| all.get(ENVIRONMENT)) == Some(&mark)
    };
    ensure!(
        applications.is_empty() || applications.iter().any(is_marked),
        "the applications in the namespace {namespace} were not deployed with --environment {environment}: correct the \
         name, or use `-n {namespace}` instead"
    );
    Ok(())
}
