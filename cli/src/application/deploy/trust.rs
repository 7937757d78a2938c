//! Decides whether the source of a deployment is a stranger's, before any of its files is read.

use anyhow::Context as _;
use k8s_openapi::api::{
    authorization::v1::{ResourceAttributes, SelfSubjectAccessReview, SelfSubjectAccessReviewSpec},
    core::v1::Namespace,
};
use kube::{Api, api::PostParams};
use naru_routing::entrance::TENANT;

use crate::{
    args::DeployArgs,
    cluster::Cluster,
    retry::{retry, status_code},
};

const FORBIDDEN: Option<u16> = Some(403);

/// By default it is if the namespace is a tenant's, and the user may deploy to all namespaces, as no tenant may.
pub async fn is_untrusted(args: &DeployArgs, cluster: Option<&Cluster>) -> anyhow::Result<bool> {
    let (None, Some(cluster)) = (args.untrusted, cluster) else { return Ok(args.untrusted == Some(true)) };
    let name = args.cluster.namespace_or(&cluster.config.default_namespace)?;
    let namespaces = Api::<Namespace>::all(cluster.client.clone());
    let is_tenant = match retry(|| namespaces.get_opt(&name)).await {
        Err(error) if status_code(&error) == FORBIDDEN => true,
        found => {
            let found = found.with_context(|| format!("cannot read the namespace {name}"))?;
            found.and_then(|found| found.metadata.labels).is_some_and(|labels| labels.contains_key(TENANT))
        }
    };
    Ok(is_tenant && deploys_everywhere(cluster).await?)
}

async fn deploys_everywhere(cluster: &Cluster) -> anyhow::Result<bool> {
    let attributes = ResourceAttributes {
        group: Some("naru.dev".into()),
        resource: Some("applications".into()),
        verb: Some("create".into()),
        ..ResourceAttributes::default()
    };
    let spec =
        SelfSubjectAccessReviewSpec { resource_attributes: Some(attributes), non_resource_attributes: None };
    let (review, params) = (SelfSubjectAccessReview { spec, ..Default::default() }, PostParams::default());
    let reviews = Api::<SelfSubjectAccessReview>::all(cluster.client.clone());
    let reviewed = retry(|| reviews.create(&params, &review)).await.context("cannot find out your rights")?;
    Ok(reviewed.status.is_some_and(|status| status.allowed))
}
