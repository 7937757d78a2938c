//! Keeps a grant from being root on the nodes: its namespace enforces the Pod Security Standard `baseline`.
//!
//! The level is the namespace's, not the user's, because controllers create most pods, and the role `edit` can run commands in all.

use std::fmt::Debug;

use anyhow::{Context as _, bail, ensure};
use k8s_openapi::{
    NamespaceResourceScope,
    api::{
        apps::v1::{DaemonSet, Deployment, StatefulSet},
        batch::v1::CronJob,
        core::v1::{Namespace, Pod, PodTemplateSpec},
    },
};
use kube::{
    Api, Client, Resource, ResourceExt as _,
    api::{ListParams, Patch, PatchParams},
};
use serde::de::DeserializeOwned;
use serde_json::json;

const ENFORCE: &str = "pod-security.kubernetes.io/enforce";
const REASON: &str = "the role edit would be root on the nodes";

/// Makes the namespace enforce `baseline`, unless it is stricter.
///
/// # Errors
/// It is meant for privileged pods, or has a workload whose pods could not start again.
pub async fn enforce_baseline(client: &Client, namespace: &Namespace) -> anyhow::Result<()> {
    if naru_model::tenant::is_tenant(&namespace.metadata.labels) {
        return Ok(());
    }
    let (name, level) = (&namespace.name_any(), namespace.labels().get(ENFORCE));
    ensure!(
        level.is_none_or(|level| level != "privileged"),
        "{REASON}, because {name} has the label {ENFORCE}=privileged: remove the label, or grant another namespace or --role view"
    );
    check::<Deployment>(client, name, |set| Some(set.spec.template)).await?;
    check::<StatefulSet>(client, name, |set| Some(set.spec.template)).await?;
    check::<DaemonSet>(client, name, |set| Some(set.spec.template)).await?;
    check::<CronJob>(client, name, |job| Some(job.spec.job_template.spec?.template)).await?;
    check::<Pod>(client, name, |pod| {
        let phase = pod.status.and_then(|status| status.phase);
        let has_ended = matches!(phase.as_deref(), Some("Succeeded" | "Failed"));
        (!has_ended).then_some(PodTemplateSpec { metadata: Some(pod.metadata), spec: pod.spec })
    })
    .await?;
    if level.is_none() {
        let label = Patch::Merge(json!({ "metadata": { "labels": { ENFORCE: "baseline" } } }));
        let labelled =
            Api::<Namespace>::all(client.clone()).patch(name, &PatchParams::default(), &label).await;
        labelled.with_context(|| format!("cannot label the namespace {name}"))?;
        eprintln!(
            "naru: {name} now enforces the Pod Security Standard baseline: no pod there can be privileged, or use a host's \
             files or network"
        );
    }
    Ok(())
}

/// Fails if the pods of an object of this kind violate `baseline`.
async fn check<K>(
    client: &Client,
    namespace: &str,
    template: impl Fn(K) -> Option<PodTemplateSpec>,
) -> anyhow::Result<()>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + DeserializeOwned,
{
    for object in Api::<K>::namespaced(client.clone(), namespace).list(&ListParams::default()).await? {
        let name = object.name_any();
        if let Some(violations) = template(object).as_ref().and_then(naru_plane::baseline_violations) {
            bail!(
                "{REASON}, because the {} {name} in {namespace} violates the Pod Security Standard baseline: {violations}; \
                 move it to another namespace, or grant --role view",
                K::kind(&())
            );
        }
    }
    Ok(())
}
