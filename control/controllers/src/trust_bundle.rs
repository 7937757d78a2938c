//! Publishes the API server's CA certificate as a ClusterTrustBundle, which pods can use in volumes.
//!
//! The bundle's name contains a hash of its content. If the CA changes, a new bundle is created and the old
//! one deleted. There is a single key.

use k8s_openapi::{
    api::{
        certificates::v1::{ClusterTrustBundle, ClusterTrustBundleSpec},
        core::v1::Namespace,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use naru_model::Object as _;
use naru_store::Key;
use sha2::{Digest as _, Sha256};

use super::framework::{Cache, Change, ClusterView, Controller, Plan, Write, key_of};

const SIGNER: &str = "kubernetes.io/kube-apiserver-serving";
/// The number of hash bytes in the ClusterTrustBundle's name.
const HASH_BYTES: usize = 12;
/// This namespace is created first, which triggers the first reconcile when nothing is published yet.
const FIRST_NAMESPACE: &str = "kube-system";

pub struct TrustBundle {
    /// The certificate in PEM.
    pub certificate: String,
}

impl Controller for TrustBundle {
    fn name(&self) -> &'static str {
        "kube-apiserver-serving-clustertrustbundle-publisher"
    }

    fn concerns(&self, change: &Change<'_>, _cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        let is_first = change.is::<Namespace>() && change.entry.key.name() == FIRST_NAMESPACE;
        if is_first || change.is::<ClusterTrustBundle>() {
            enqueue(key_of::<ClusterTrustBundle>("", &self.bundle_name()));
        }
    }

    fn reconcile(&self, key: &Key, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let spec = ClusterTrustBundleSpec {
            signer_name: Some(SIGNER.into()),
            trust_bundle: self.certificate.clone(),
        };
        match view.cache.get::<ClusterTrustBundle>("", key.name()) {
            None => {
                let metadata = ObjectMeta { name: Some(key.name().into()), ..ObjectMeta::default() };
                plan.then([Write::create(ClusterTrustBundle { metadata, spec })]);
            }
            Some(bundle) if bundle.spec != spec => {
                plan.then([Write::update(ClusterTrustBundle { metadata: bundle.metadata.clone(), spec })]);
            }
            Some(_) => (),
        }
        let signer_bundles = view.cache.list::<ClusterTrustBundle>(None).filter(|bundle| {
            bundle.spec.signer_name.as_deref() == Some(SIGNER) && bundle.name() != key.name()
        });
        plan.then(signer_bundles.map(|bundle| Write::delete(&*bundle)));
        plan
    }
}

impl TrustBundle {
    fn bundle_name(&self) -> String {
        let hash = Sha256::digest(self.certificate.as_bytes());
        format!("{}:{}", SIGNER.replace('/', ":"), hex::encode(&hash[..HASH_BYTES]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::SimulatedCluster;

    /// The published bundles, after `certificate` has become the server's CA.
    fn published(cluster: &mut SimulatedCluster, certificate: &str) -> Vec<(String, String)> {
        let publisher = TrustBundle { certificate: certificate.into() };
        let key = key_of::<ClusterTrustBundle>("", &publisher.bundle_name());
        cluster.settle(&publisher, &key);
        let bundles = cluster.list::<ClusterTrustBundle>();
        bundles.iter().map(|bundle| (bundle.name().to_owned(), bundle.spec.trust_bundle.clone())).collect()
    }

    #[test]
    fn a_new_server_ca_bundle_replaces_the_previous_one() {
        let mut cluster = SimulatedCluster::default();
        let metadata = ObjectMeta { name: Some("ours".into()), ..ObjectMeta::default() };
        cluster.add(ClusterTrustBundle { metadata, ..ClusterTrustBundle::default() });
        let name = "kubernetes.io:kube-apiserver-serving:ba7816bf8f01cfea414140de";
        let ours = ("ours".to_owned(), String::new());
        assert_eq!(published(&mut cluster, "abc"), [(name.to_owned(), "abc".to_owned()), ours.clone()]);

        cluster.edit::<ClusterTrustBundle>("", name, |bundle| bundle.spec.trust_bundle = "x".into());
        assert_eq!(published(&mut cluster, "abc")[0].1, "abc", "it is put right");

        let renewed = published(&mut cluster, "def");
        assert_eq!((renewed.len(), renewed[0].1.as_str(), &renewed[1]), (2, "def", &ours));
    }
}
