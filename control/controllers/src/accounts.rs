//! Gives every namespace a default ServiceAccount, and the cluster's CA certificate for its pods.
//!
//! Both are restored when they are deleted or, for the CA, changed. The key is a namespace.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::core::v1::{ConfigMap, Namespace, ServiceAccount},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};

use super::{
    common::is_deleting,
    framework::{Cache, Change, ClusterView, Controller, Plan, Write, key_of},
};
use naru_store::Key;

const ACCOUNT: &str = "default";
const ROOT_CA: &str = "kube-root-ca.crt";
const ROOT_CA_FILE: &str = "ca.crt";
const DESCRIPTION: &str = "kubernetes.io/description";
const ROOT_CA_DESCRIPTION: &str = "Contains a CA bundle that can be used to verify the kube-apiserver when using \
    internal endpoints such as the internal service IP or kubernetes.default.svc. No other usage is guaranteed \
    across distributions of Kubernetes clusters.";

/// Creates the ServiceAccount `default` in each namespace.
pub struct ServiceAccounts;

/// Publishes the cluster's CA certificate in each namespace.
pub struct RootCa {
    /// The certificate in PEM.
    pub certificate: String,
}

impl Controller for ServiceAccounts {
    fn name(&self) -> &'static str {
        "service-account-controller"
    }

    fn concerns(&self, change: &Change<'_>, _cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        let is_gone =
            change.is_deleted && change.is::<ServiceAccount>() && change.entry.key.name() == ACCOUNT;
        enqueue_namespace(change, is_gone, enqueue);
    }

    fn reconcile(&self, key: &Key, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        if is_living(key, view) && view.cache.get::<ServiceAccount>(key.name(), ACCOUNT).is_none() {
            let metadata = named(key.name(), ACCOUNT);
            plan.then([Write::create(ServiceAccount { metadata, ..Default::default() })]);
        }
        plan
    }
}

impl Controller for RootCa {
    fn name(&self) -> &'static str {
        "root-ca-cert-publisher"
    }

    fn concerns(&self, change: &Change<'_>, _cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        let is_ours = change.is::<ConfigMap>() && change.entry.key.name() == ROOT_CA;
        enqueue_namespace(change, is_ours, enqueue);
    }

    fn reconcile(&self, key: &Key, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        if !is_living(key, view) {
            return plan;
        }
        let data = BTreeMap::from([(ROOT_CA_FILE.to_owned(), self.certificate.clone())]);
        match view.cache.get::<ConfigMap>(key.name(), ROOT_CA) {
            None => {
                let mut metadata = named(key.name(), ROOT_CA);
                metadata.annotations =
                    Some([(DESCRIPTION.to_owned(), ROOT_CA_DESCRIPTION.to_owned())].into());
                plan.then([Write::create(ConfigMap { metadata, data: Some(data), ..Default::default() })]);
            }
            Some(map) if map.data.as_ref() != Some(&data) => {
                plan.then([Write::update(ConfigMap { data: Some(data), ..(*map).clone() })]);
            }
            Some(_) => (),
        }
        plan
    }
}

fn enqueue_namespace(change: &Change<'_>, is_content: bool, enqueue: &mut dyn FnMut(Key)) {
    if change.is::<Namespace>() {
        enqueue(change.entry.key.clone());
    } else if is_content {
        enqueue(key_of::<Namespace>("", change.entry.key.namespace()));
    }
}

fn is_living(namespace: &Key, view: &ClusterView<'_>) -> bool {
    view.cache.get::<Namespace>("", namespace.name()).is_some_and(|namespace| !is_deleting(&*namespace))
}

fn named(namespace: &str, name: &str) -> ObjectMeta {
    ObjectMeta { name: Some(name.into()), namespace: Some(namespace.into()), ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::SimulatedCluster;

    fn cluster() -> SimulatedCluster {
        let mut cluster = SimulatedCluster::default();
        cluster.add(Namespace {
            metadata: ObjectMeta { name: Some("shop".into()), ..Default::default() },
            ..Default::default()
        });
        cluster
    }

    fn key() -> Key {
        key_of::<Namespace>("", "shop")
    }

    #[test]
    fn a_namespace_gets_a_default_service_account_again_after_its_deletion() {
        let mut cluster = cluster();
        cluster.settle(&ServiceAccounts, &key());
        assert!(cluster.find::<ServiceAccount>("shop", "default").is_some());
        cluster.delete(&key_of::<ServiceAccount>("shop", "default"), &Default::default());
        cluster.settle(&ServiceAccounts, &key());
        assert!(cluster.find::<ServiceAccount>("shop", "default").is_some());
    }

    #[test]
    fn a_changed_kube_root_ca_config_map_is_restored() {
        let mut cluster = cluster();
        let publisher = RootCa { certificate: "PEM".into() };
        cluster.settle(&publisher, &key());
        cluster.edit::<ConfigMap>("shop", ROOT_CA, |map| map.data = None);
        cluster.settle(&publisher, &key());
        let map = cluster.get::<ConfigMap>("shop", ROOT_CA);
        assert_eq!(map.data.as_ref().unwrap()["ca.crt"], "PEM");
    }

    #[test]
    fn a_terminating_namespace_gets_no_service_account() {
        let mut cluster = SimulatedCluster::default();
        let mut namespace = Namespace {
            metadata: ObjectMeta { name: Some("shop".into()), ..Default::default() },
            ..Default::default()
        };
        namespace.metadata.finalizers = Some(vec!["stay".into()]);
        cluster.add(namespace);
        cluster.delete(&key(), &Default::default());
        assert!(cluster.plan(&ServiceAccounts, &key()).is_nothing());
        assert!(cluster.plan(&RootCa { certificate: "PEM".into() }, &key()).is_nothing());
    }
}
