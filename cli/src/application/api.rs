//! Reads and writes one Application and its objects, and no others.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    net::UdpSocket,
    path::PathBuf,
};

use anyhow::{Context as _, anyhow, bail, ensure};
use k8s_openapi::{
    ByteString, NamespaceResourceScope,
    api::{
        apps::v1::Deployment,
        core::v1::{PersistentVolumeClaim, Secret, Service},
    },
};
use kube::{
    Api, Client,
    api::{DeleteParams, ListParams, Patch, PatchParams, PostParams, Preconditions},
};
use naru_application::{
    Application,
    names::{ApplicationName, REPEATED, REVERTED, WITHDRAWN},
    rollback,
    secrets::{DeployedImages, Withheld},
    task,
    volume::{CLAIM_DELETING, VolumeLock},
};
use naru_health::WorkloadList;
use naru_model::{Object, telemetry};
use naru_project::Needs;

use super::{
    retry::{is_transient, retry, status_code},
    route::HttpRoute,
};
use crate::{
    args::{NamespaceArgs, TargetArgs},
    cluster::{self, Cluster},
    environment, output,
};

/// Attempts at an update. Controllers and other clients write the same objects.
const UPDATE_ATTEMPTS: usize = 50;
const NOT_FOUND: Option<u16> = Some(404);
const CONFLICT: Option<u16> = Some(409);

/// A kind of object that an application can have.
pub trait Kind: Object + k8s_openapi::Resource<Scope = NamespaceResourceScope> + Debug {}

impl<K: Object + k8s_openapi::Resource<Scope = NamespaceResourceScope> + Debug> Kind for K {}

/// Another client has changed the application while this command ran.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Overtaken(pub String);

/// The API, limited to the objects of one application.
pub struct ApplicationApi {
    pub client: Client,
    pub application: ApplicationName,
    /// The URL of the API server.
    pub server: http::Uri,
    /// The URL in the kubeconfig. It differs from `server` if that member did not respond.
    pub kubeconfig_server: http::Uri,
    /// The value of `--kubeconfig`, which a suggested command must repeat.
    pub kubeconfig: Option<PathBuf>,
}

/// Connects to the cluster that the flags choose. Also returns the namespace.
pub async fn connect(args: &NamespaceArgs) -> anyhow::Result<(Cluster, String)> {
    let cluster = cluster::running_or_own(args.kubeconfig.as_deref()).await?.without_retries()?;
    let namespace = environment::namespace(&cluster, args).await?;
    Ok((cluster, namespace))
}

impl ApplicationApi {
    pub fn new(cluster: &Cluster, application: ApplicationName) -> Self {
        let server = cluster.config.cluster_url.clone();
        let kubeconfig_server = cluster.servers.urls().into_iter().next().unwrap_or_else(|| server.clone());
        Self { client: cluster.client.clone(), application, server, kubeconfig_server, kubeconfig: None }
    }

    /// Remembers the flags that chose the cluster.
    pub fn chosen_by(self, args: &NamespaceArgs) -> Self {
        Self { kubeconfig: args.kubeconfig.clone(), ..self }
    }

    pub async fn connect(target: &TargetArgs) -> anyhow::Result<Self> {
        let name = target.application()?;
        let (cluster, namespace) = connect(&target.cluster).await?;
        let application = ApplicationName::new(&namespace, &name)
            .map_err(|error| anyhow!("{name:?} is not the name of an application: {error}"))?;
        Ok(Self::new(&cluster, application).chosen_by(&target.cluster))
    }

    /// The API for all objects of a kind in the namespace.
    pub fn namespaced<K: Kind>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.application.namespace)
    }

    /// The Application, for a command that will change it.
    ///
    /// # Errors
    /// Also if there is no Application, and its name is that of another's Deployment, Service or route.
    pub async fn read(&self) -> anyhow::Result<Option<Application>> {
        let name = &self.application.name;
        if let Some(stored) = self.stored().await? {
            ensure!(
                stored.metadata.deletion_timestamp.is_none(),
                "{name} is being deleted: repeat the command when it is gone"
            );
            return Ok(Some(stored));
        }
        tokio::try_join!(
            self.get::<Deployment>(name),
            self.get::<HttpRoute>(name),
            self.get::<Service>(name)
        )?;
        Ok(None)
    }

    /// Like [`Self::read`], for an application that must exist.
    pub async fn existing(&self) -> anyhow::Result<Application> {
        self.read().await?.ok_or_else(|| not_found(&self.application))
    }

    /// Like [`Self::existing`], for an application that must not be stopped.
    pub async fn started(&self) -> anyhow::Result<Application> {
        let (name, application) = (&self.application, self.existing().await?);
        ensure!(
            !application.spec.stopped,
            "{} is stopped: run `naru start {}` first",
            name.name,
            name.arguments()
        );
        let lock = self.claim().await?.as_ref().and_then(VolumeLock::of);
        if let Some(lock) = lock.filter(|lock| lock.stops_application) {
            bail!(
                "{} is stopped during {} of its volume: repeat the command afterwards",
                name.name,
                lock.operation
            );
        }
        Ok(application)
    }

    /// Refuses a change that stops or replaces the pods, if only they keep the claim from being deleted.
    pub async fn check_claim_not_deleting(&self) -> anyhow::Result<()> {
        let is_safe = self.claim().await?.is_none_or(|claim| claim.metadata.deletion_timestamp.is_none());
        ensure!(is_safe, "cannot change {}: {CLAIM_DELETING}", self.application.name);
        Ok(())
    }

    /// The Application as the API has it.
    pub async fn stored(&self) -> anyhow::Result<Option<Application>> {
        let (api, name) = (self.namespaced::<Application>(), &self.application.name);
        match retry(|| api.get(name)).await {
            Ok(stored) => Ok(Some(stored)),
            Err(error) if status_code(&error) == NOT_FOUND => Ok(None),
            Err(error) => Err(error.context(format!("cannot read the application {name}"))),
        }
    }

    /// Creates or updates the Application, unless its spec has changed since `wanted` was [read](Self::read).
    pub async fn write(&self, wanted: &Application) -> anyhow::Result<Application> {
        if wanted.spec.storage.is_some() {
            self.check_claim_not_deleting().await?;
        }
        let (api, name, params) =
            (self.namespaced::<Application>(), &self.application.name, PostParams::default());
        let mut wanted = wanted.clone();
        if wanted.status.is_none() && wanted.metadata.uid.is_some() {
            wanted.status = self.stored().await?.and_then(|stored| stored.status);
        }
        rollback::record_repetition(&mut wanted);
        let mut next = Application { status: None, ..wanted.clone() };
        for _ in 0..UPDATE_ATTEMPTS {
            let written = match next.metadata.uid {
                None => retry(|| api.create(&params, &next)).await,
                Some(_) => retry(|| api.replace(name, &params, &next)).await,
            };
            match written {
                Ok(written) => return Ok(written),
                Err(error) if status_code(&error) == CONFLICT => {}
                Err(error) if is_transient(&error) => bail!(
                    "cannot tell whether {name} was changed ({}): see `naru status {}`, and repeat the command",
                    output::sentence(&error),
                    self.application.arguments()
                ),
                Err(error) => return Err(error.context(format!("cannot write the application {name}"))),
            }
            let current = self.stored().await?.with_context(|| format!("{name} was deleted meanwhile"))?;
            next = rebased(&wanted, current).with_context(|| {
                Overtaken(format!(
                    "somebody else has changed {name} meanwhile, so this command has not: see `naru history {}`, and \
                     repeat it if you still want to",
                    self.application.arguments()
                ))
            })?;
        }
        bail!("cannot write the application {name}, because others keep changing it")
    }

    /// Sets and removes secrets. Returns the resource version of their Secret, if there is one. `images` are
    /// those of a deployment.
    pub async fn change_secrets(
        &self,
        set: &BTreeMap<String, String>,
        remove: &[String],
        images: Option<&DeployedImages>,
    ) -> anyhow::Result<Option<String>> {
        self.check_claim_not_deleting().await?;
        let (api, name, params) =
            (self.namespaced::<Secret>(), self.application.secrets(), PostParams::default());
        for _ in 0..UPDATE_ATTEMPTS {
            let old = self.get::<Secret>(&name).await?;
            let old = old.unwrap_or_else(|| Secret {
                metadata: self.application.metadata(&name),
                ..Secret::default()
            });
            let old_data = old.data.clone().unwrap_or_default();
            let mut data = old_data.clone();
            data.retain(|key, _| !remove.contains(key));
            data.extend(set.iter().map(|(key, value)| (key.clone(), ByteString(value.clone().into_bytes()))));
            let mut withheld = Withheld::of(&old);
            if let Some(images) = images {
                for key in set.keys() {
                    withheld.record(key, !old_data.contains_key(key), images);
                }
            }
            let is_same_data = data == old_data;
            let mut new = Secret { data: Some(data), ..old.clone() };
            withheld.store(&mut new);
            if is_same_data && new.metadata == old.metadata {
                return Ok(old.metadata.resource_version);
            }
            let written = match new.metadata.uid {
                None => retry(|| api.create(&params, &new)).await,
                Some(_) => retry(|| api.replace(&name, &params, &new)).await,
            };
            match written {
                Ok(written) => return Ok(written.metadata.resource_version),
                Err(error) if status_code(&error) == CONFLICT => {}
                Err(error) => return Err(error.context(format!("cannot write the Secret {name}"))),
            }
        }
        bail!("cannot write the Secret {name}, because others keep changing it")
    }

    /// Each key of the Secrets in `names`, which others manage, with the name of the Secret whose value counts.
    pub async fn named_secret_keys(&self, names: &[String]) -> anyhow::Result<BTreeMap<String, String>> {
        let (api, mut secrets) = (self.namespaced::<Secret>(), Vec::new());
        for name in names {
            secrets.push(
                retry(|| api.get(name)).await.with_context(|| format!("cannot read the Secret {name}"))?,
            );
        }
        Ok(naru_application::secrets::sources(&secrets))
    }

    /// The keys of the application's own Secret. Another manager's Secret of that name does not count.
    pub async fn secret_names(&self) -> anyhow::Result<BTreeSet<String>> {
        let (api, name) = (self.namespaced::<Secret>(), self.application.secrets());
        let secret =
            retry(|| api.get_opt(&name)).await.with_context(|| format!("cannot read the Secret {name}"))?;
        let secret =
            secret.filter(|secret| ApplicationName::of(&secret.metadata).as_ref() == Some(&self.application));
        Ok(secret.and_then(|secret| secret.data).unwrap_or_default().into_keys().collect())
    }

    pub async fn claim(&self) -> anyhow::Result<Option<PersistentVolumeClaim>> {
        let claims = self.list::<PersistentVolumeClaim>().await?;
        Ok(claims.into_iter().find(|claim| claim.name() == self.application.data_name()))
    }

    /// # Errors
    /// Also if the object exists, but is not the application's.
    pub async fn get<K: Kind>(&self, name: &str) -> anyhow::Result<Option<K>> {
        let (api, kind, namespace) = (self.namespaced::<K>(), K::KIND, &self.application.namespace);
        let object =
            retry(|| api.get_opt(name)).await.with_context(|| format!("cannot read the {kind} {name}"))?;
        if let Some(object) = &object
            && ApplicationName::of(object.metadata()).as_ref() != Some(&self.application)
        {
            bail!(
                "the {kind} {name} in the namespace {namespace} was not made by `naru deploy`: use another name, or \
                 manage it with kubectl"
            );
        }
        Ok(object)
    }

    pub async fn list<K: Kind>(&self) -> anyhow::Result<Vec<K>> {
        self.list_selected(&self.application.selector()).await
    }

    /// The Jobs or the pods of the application's tasks and release commands, which [`Self::list`] leaves out.
    pub async fn list_of_tasks<K: Kind>(&self) -> anyhow::Result<Vec<K>> {
        self.list_selected(&task::selector(&self.application)).await
    }

    async fn list_selected<K: Kind>(&self, selector: &str) -> anyhow::Result<Vec<K>> {
        let (api, params) = (self.namespaced::<K>(), ListParams::default().labels(selector));
        let list = retry(|| api.list(&params)).await;
        Ok(list
            .with_context(|| format!("cannot list the {} of {}", K::URL_PATH_SEGMENT, self.application.name))?
            .items)
    }

    pub async fn create<K: Kind>(&self, object: &K) -> anyhow::Result<K> {
        let (api, params) = (self.namespaced::<K>(), PostParams::default());
        let created = retry(|| api.create(&params, object)).await;
        created.with_context(|| format!("cannot create the {} {}", K::KIND, object.name()))
    }

    /// Applies a merge patch to the object, unless another one has taken its name.
    pub async fn patch<K: Kind>(&self, object: &K, mut patch: serde_json::Value) -> anyhow::Result<K> {
        patch["metadata"]["uid"] = object.uid().into();
        let (api, params, patch) = (self.namespaced::<K>(), PatchParams::default(), Patch::Merge(patch));
        let patched = retry(|| api.patch(object.name(), &params, &patch)).await;
        patched.with_context(|| format!("cannot change the {} {}", K::KIND, object.name()))
    }

    /// Deletes those of the application's objects of one kind that `is_chosen` accepts.
    pub async fn delete_all<K: Kind>(&self, is_chosen: impl Fn(&K) -> bool) -> anyhow::Result<()> {
        for object in self.list::<K>().await?.into_iter().filter(is_chosen) {
            self.delete(&object).await?;
        }
        Ok(())
    }

    /// Deletes the object, unless another one has taken its name.
    pub async fn delete<K: Kind>(&self, object: &K) -> anyhow::Result<()> {
        let same_object = Preconditions { uid: Some(object.uid().into()), resource_version: None };
        let (api, params) = (self.namespaced::<K>(), DeleteParams::background().preconditions(same_object));
        match retry(|| api.delete(object.name(), &params)).await {
            Err(error) if ![NOT_FOUND, CONFLICT].contains(&status_code(&error)) => {
                Err(error.context(format!("cannot delete the {} {}", K::KIND, object.name())))
            }
            _ => Ok(()),
        }
    }
}

/// Whether `url` has a name under `.localhost`, which only the cluster's own hosts can use, and `server` is elsewhere.
pub async fn is_out_of_reach(url: &str, server: &http::Uri) -> bool {
    let is_local = |url: http::Uri| url.host().is_some_and(naru_routing::entrance::is_local);
    if !url.parse().is_ok_and(is_local) {
        return false;
    }
    let host = server.host().unwrap_or_default().trim_matches(['[', ']']);
    // Only an address of this host can be bound.
    let addresses = tokio::net::lookup_host((host, 0)).await;
    addresses.is_ok_and(|mut addresses| addresses.all(|address| UdpSocket::bind(address).is_err()))
}

pub fn not_found(ApplicationName { namespace, name }: &ApplicationName) -> anyhow::Error {
    anyhow!("the namespace {namespace} has no application {name}: `naru status` lists those that it has")
}

/// The recent traffic of one namespace or of all, and the nodes that did not report theirs.
pub async fn workloads(client: &Client, namespace: Option<&str>) -> anyhow::Result<WorkloadList> {
    let scope = namespace.map(|namespace| format!("namespaces/{namespace}/")).unwrap_or_default();
    let path = format!("/apis/{}/{}/{scope}workloads", telemetry::GROUP, telemetry::VERSION);
    let request = http::Request::get(path).body(Vec::new())?;
    client.request(request).await.context("cannot read the traffic of the applications")
}

/// `wanted` as an update of `current`. `None` if another client has written another spec since `wanted` was read.
fn rebased(wanted: &Application, current: Application) -> Option<Application> {
    let is_unchanged =
        current.uid() == wanted.uid() && current.metadata.generation == wanted.metadata.generation;
    // The specs are equal after an attempt whose response was lost.
    if !is_unchanged && current.spec != wanted.spec {
        return None;
    }
    let mut rebased = Application { metadata: current.metadata, status: None, ..wanted.clone() };
    copy_annotations(wanted.metadata.annotations.as_ref(), &mut rebased);
    for key in [REPEATED, REVERTED, WITHDRAWN] {
        if let Some(value) = wanted.metadata.annotations.as_ref().and_then(|all| all.get(key)) {
            rebased.metadata.annotations.get_or_insert_default().insert(key.into(), value.clone());
        }
    }
    Some(rebased)
}

/// Makes the [`Needs::ANNOTATIONS`] of `application` equal to those in `source`, and keeps its other annotations.
pub fn copy_annotations(source: Option<&BTreeMap<String, String>>, application: &mut Application) {
    let mut annotations = application.metadata.annotations.take().unwrap_or_default();
    for key in Needs::ANNOTATIONS {
        match source.and_then(|source| source.get(key)) {
            Some(value) => annotations.insert(key.into(), value.clone()),
            None => annotations.remove(key),
        };
    }
    application.metadata.annotations = Some(annotations).filter(|annotations| !annotations.is_empty());
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn application(generation: i64, revision: &str, image: &str) -> Application {
        let metadata = json!({ "uid": "one", "generation": generation, "resourceVersion": revision });
        serde_json::from_value(json!({ "metadata": metadata, "spec": { "image": image } })).unwrap()
    }

    #[test]
    fn only_another_spec_is_a_conflict() {
        let wanted = application(1, "10", "ours");
        let after_status = rebased(&wanted, application(1, "11", "old")).unwrap();
        assert_eq!(
            (after_status.spec, after_status.metadata.resource_version),
            (wanted.spec.clone(), Some("11".into()))
        );
        assert!(rebased(&wanted, application(2, "11", "ours")).is_some());
        assert_eq!(rebased(&wanted, application(2, "11", "theirs")), None);
        assert_eq!(
            rebased(&Application::new("shop", "web", wanted.spec), application(1, "11", "theirs")),
            None
        );
    }

    #[tokio::test]
    async fn a_name_under_localhost_is_useless_with_a_server_elsewhere() {
        let check = async |url: &str, server: &str| is_out_of_reach(url, &server.parse().unwrap()).await;
        assert!(check("http://web.localhost:8800", "https://192.0.2.1:6443").await);
        assert!(!check("http://web.localhost:8800", "https://127.0.0.1:6443").await);
        assert!(!check("https://web.example.com", "https://192.0.2.1:6443").await);
    }
}
