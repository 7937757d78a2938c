//! Reads and writes the objects of one application, and no others.

use std::{collections::BTreeSet, fmt::Debug};

use anyhow::{Context as _, bail};
use k8s_openapi::{
    NamespaceResourceScope,
    api::{
        apps::v1::{Deployment, ReplicaSet},
        core::v1::{ConfigMap, LimitRange, LimitRangeItem, Namespace, Secret},
    },
};
use kube::{
    Api, Client,
    api::{DeleteParams, ListParams, PostParams, Preconditions},
};
use naru_model::Object;

use super::{
    objects::{Application, Track},
    version,
};
use crate::{
    args::NamespaceArgs,
    cluster::{self, Cluster},
};

/// Attempts at an update. Controllers write the status of the same objects.
const UPDATE_ATTEMPTS: usize = 20;

/// A kind of object that an application can have.
pub trait Kind: Object + k8s_openapi::Resource<Scope = NamespaceResourceScope> + Debug {}

impl<K: Object + k8s_openapi::Resource<Scope = NamespaceResourceScope> + Debug> Kind for K {}

/// Connects to the cluster that the flags choose. Also returns the namespace.
pub async fn connect(args: &NamespaceArgs) -> anyhow::Result<(Cluster, String)> {
    let cluster = cluster::running_or_own(args.kubeconfig.as_deref()).await?.without_retries()?;
    let namespace = args.namespace.clone().unwrap_or_else(|| cluster.config.default_namespace.clone());
    Ok((cluster, namespace))
}

/// The API, limited to the objects of one application.
pub struct ApplicationApi {
    pub client: Client,
    pub application: Application,
}

impl ApplicationApi {
    pub async fn connect(args: &NamespaceArgs, name: &str) -> anyhow::Result<Self> {
        let (cluster, namespace) = connect(args).await?;
        let application = Application::new(&namespace, name);
        let application =
            application.with_context(|| format!("{name:?} is not the name of an application"))?;
        Ok(Self { client: cluster.client, application })
    }

    /// Whether the namespace enforces the Pod Security Standard `restricted`. False if the user may not know.
    pub async fn is_restricted(&self) -> bool {
        let namespace = Api::<Namespace>::all(self.client.clone()).get(&self.application.namespace).await;
        let labels = namespace.ok().and_then(|namespace| namespace.metadata.labels).unwrap_or_default();
        labels.get("pod-security.kubernetes.io/enforce").is_some_and(|level| level == "restricted")
    }

    /// The bounds of the namespace's LimitRanges. Empty if the user may not know.
    pub async fn limit_ranges(&self) -> Vec<LimitRangeItem> {
        let ranges = self.namespaced::<LimitRange>().list(&ListParams::default()).await;
        ranges.into_iter().flatten().filter_map(|range| range.spec).flat_map(|spec| spec.limits).collect()
    }

    /// The API for all objects of a kind in the namespace.
    pub fn namespaced<K: Kind>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.application.namespace)
    }

    /// # Errors
    /// Also if the object exists, but is not the application's.
    pub async fn get<K: Kind>(&self, name: &str) -> anyhow::Result<Option<K>> {
        let (kind, namespace) = (K::KIND, &self.application.namespace);
        let object = self.namespaced::<K>().get_opt(name).await;
        let object = object.with_context(|| format!("cannot read the {kind} {name}"))?;
        if let Some(object) = &object
            && Application::of(object.metadata()).as_ref() != Some(&self.application)
        {
            bail!(
                "the {kind} {name} in the namespace {namespace} was not made by `naru deploy`: use another name, or \
                 manage it with kubectl"
            );
        }
        Ok(object)
    }

    /// The Deployment of an application that must exist.
    pub async fn stable(&self) -> anyhow::Result<Deployment> {
        self.get(&self.application.name).await?.ok_or_else(|| not_found(&self.application))
    }

    pub async fn canary(&self) -> anyhow::Result<Option<Deployment>> {
        let name = self.application.name_of(Track::Canary);
        Ok(self.list::<Deployment>().await?.into_iter().find(|deployment| deployment.name() == name))
    }

    pub async fn list<K: Kind>(&self) -> anyhow::Result<Vec<K>> {
        let list =
            self.namespaced::<K>().list(&ListParams::default().labels(&self.application.selector())).await;
        Ok(list
            .with_context(|| format!("cannot list the {} of {}", K::URL_PATH_SEGMENT, self.application.name))?
            .items)
    }

    pub async fn create<K: Kind>(&self, object: &K) -> anyhow::Result<K> {
        let created = self.namespaced().create(&PostParams::default(), object).await;
        created.with_context(|| format!("cannot create the {} {}", K::KIND, object.name()))
    }

    /// Applies `change` to the object's latest state, and writes the result if it differs.
    pub async fn update<K: Kind>(
        &self,
        name: &str,
        change: impl Fn(&mut K) -> anyhow::Result<()>,
    ) -> anyhow::Result<K> {
        for _ in 0..UPDATE_ATTEMPTS {
            let old: K =
                self.get(name).await?.with_context(|| format!("the {} {name} was deleted", K::KIND))?;
            let mut new = old.clone();
            change(&mut new)?;
            if new == old {
                return Ok(old);
            }
            match self.namespaced().replace(name, &PostParams::default(), &new).await {
                Err(kube::Error::Api(status)) if status.is_conflict() => {}
                written => return written.with_context(|| format!("cannot update the {} {name}", K::KIND)),
            }
        }
        bail!("cannot update the {} {name}, because others keep changing it", K::KIND)
    }

    /// Deletes those of the application's objects of one kind that `is_chosen` accepts.
    pub async fn delete<K: Kind>(&self, is_chosen: impl Fn(&K) -> bool) -> anyhow::Result<()> {
        for object in self.list::<K>().await?.into_iter().filter(is_chosen) {
            // Another object may have taken the name since the list was read.
            let same_object = Preconditions { uid: Some(object.uid().into()), resource_version: None };
            let params = DeleteParams::background().preconditions(same_object);
            match self.namespaced::<K>().delete(object.name(), &params).await {
                Err(kube::Error::Api(status)) if status.is_not_found() || status.is_conflict() => {}
                deleted => {
                    deleted.with_context(|| format!("cannot delete the {} {}", K::KIND, object.name()))?;
                }
            }
        }
        Ok(())
    }

    /// Deletes the Secrets and ConfigMaps that no kept version uses.
    pub async fn collect_garbage(&self) -> anyhow::Result<()> {
        let (deployments, sets) = (self.list::<Deployment>().await?, self.list::<ReplicaSet>().await?);
        // The sets of a deleted Deployment exist a moment longer.
        let kept_sets = sets.iter().filter(|set| {
            deployments
                .iter()
                .any(|deployment| naru_model::owner::is_controlled_by(&set.metadata, deployment))
        });
        let templates = deployments.iter().map(|deployment| &deployment.spec.template);
        let templates = templates.chain(kept_sets.flat_map(|set| &set.spec.template));
        let used: BTreeSet<_> = templates.flat_map(version::references).collect();
        self.delete(|secret: &Secret| !used.contains(secret.name())).await?;
        self.delete(|map: &ConfigMap| !used.contains(map.name())).await
    }
}

pub fn not_found(Application { namespace, name }: &Application) -> anyhow::Error {
    anyhow::anyhow!(
        "the namespace {namespace} has no application {name}: `naru status` lists those that it has"
    )
}
