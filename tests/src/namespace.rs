//! A test's namespace in a cluster that the tests of one run share.
//!
//! Take a [`Cluster`](crate::Cluster) instead if the test
//! - needs flags, restarts anything, or inspects the cluster's processes or files;
//! - changes what other namespaces depend on, such as the node or a default class;
//! - floods the cluster, or keeps its compiler busy with an interpreter;
//! - changes its own limits, mounts or network first, which the cluster would inherit.
//!
//! Images, host names and cluster-scoped objects need names that no other test uses for something else. Webhooks and admission
//! policies must select the test's namespace.

use std::{fmt, ops::Deref, path::Path};

use k8s_openapi::api::core::v1::{Namespace as NamespaceObject, Pod};
use kube::{
    Api, ResourceExt as _,
    api::{DeleteParams, ListParams, PostParams},
};

use crate::{Clients, DEADLINE, cluster_files::ClusterFiles, reader, shared_cluster, wait::block_until};

/// The label of a namespace that has the process id of its test.
const OWNER: &str = "test.naru.dev/pid";

/// A new namespace with its default ServiceAccount, and [`Clients`] for it. Dropping it deletes it, with its pods.
pub struct Namespace {
    pub name: String,
    clients: Clients,
}

impl Namespace {
    /// A namespace for API objects, WebAssembly pods and applications.
    pub fn create() -> Self {
        Self::create_in(shared_cluster::on_loopback())
    }

    /// A namespace that also runs Linux containers, with the registry of [`linux::image`](crate::linux::image).
    ///
    /// Must be called first in a test: its thread enters the cluster's network namespace. Needs root.
    pub fn create_with_linux() -> Self {
        Self::create_in(shared_cluster::with_linux())
    }

    fn create_in(files: ClusterFiles) -> Self {
        let name = format!("test-{:016x}", rand::random::<u64>());
        let namespace = Self { clients: Clients::for_shared_cluster(files, &name), name };
        let (kubeconfig, mut object) = (namespace.kubeconfig(), NamespaceObject::default());
        object.metadata.name = Some(namespace.name.clone());
        object.labels_mut().insert(OWNER.into(), std::process::id().to_string());
        reader::with_client(&kubeconfig, async |client| {
            delete_abandoned(&client).await.expect("abandoned namespaces are deleted");
            Api::<NamespaceObject>::all(client)
                .create(&PostParams::default(), &object)
                .await
                .expect("a namespace");
        });
        namespace.restore_modules();
        for object in ["serviceaccounts/default", "configmaps/kube-root-ca.crt"] {
            block_until("the namespace accepts pods", || {
                reader::get(&kubeconfig, &namespace.url("api/v1", object)).map(drop)
            });
        }
        namespace
    }
}

/// Its name, as in `format!("web.{namespace}.svc")`.
impl fmt::Display for Namespace {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.name)
    }
}

impl Deref for Namespace {
    type Target = Clients;

    fn deref(&self) -> &Self::Target {
        &self.clients
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let name = &self.name;
        let result = reader::with_client(&self.files.kubeconfig(), async |client| {
            tokio::time::timeout(DEADLINE, delete(&client, name)).await
        });
        assert!(matches!(result, Ok(Ok(()))) || std::thread::panicking(), "cannot delete {name}: {result:?}");
    }
}

/// Deletes the namespaces of tests that were killed or skipped, and so ran no destructors.
async fn delete_abandoned(client: &kube::Client) -> kube::Result<()> {
    let active = ListParams::default().labels(OWNER).fields("status.phase=Active");
    for namespace in Api::<NamespaceObject>::all(client.clone()).list(&active).await? {
        if !Path::new("/proc").join(&namespace.labels()[OWNER]).exists() {
            delete(client, &namespace.name_any()).await?;
        }
    }
    Ok(())
}

/// Begins the deletion, unless somebody else has. Pods get one second, because many ignore SIGTERM.
async fn delete(client: &kube::Client, name: &str) -> kube::Result<()> {
    let (namespaces, pods) =
        (Api::<NamespaceObject>::all(client.clone()), Api::<Pod>::namespaced(client.clone(), name));
    let deletion = async {
        namespaces.delete(name, &DeleteParams::default()).await?;
        pods.delete_collection(&DeleteParams::default().grace_period(1), &ListParams::default()).await
    };
    match deletion.await {
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
        result => result.map(drop),
    }
}
