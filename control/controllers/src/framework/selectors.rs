//! An index of Services by their selectors, so that a change of a pod does not read all Services of its namespace.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use k8s_openapi::api::core::v1::Service;
use naru_store::{Entry, Key};

use super::{
    decoded,
    index::{Entries, drop_from, label_key},
};

/// The Services that have a selector.
///
/// A Service can only select pods that have all of its labels, so it is listed under one of them: the one with the fewest
/// Services at that time. A label that thousands of selectors share therefore lists few.
#[derive(Default)]
pub struct ServiceSelectors {
    /// By [`label_key`].
    by_label: HashMap<String, Entries>,
    /// The label under which each Service is listed.
    labels: HashMap<Key, String>,
}

impl ServiceSelectors {
    /// Adds or updates a Service.
    pub fn put(&mut self, entry: &Arc<Entry>) {
        self.remove(&entry.key);
        let Some(service) = decoded::<Service>(entry) else { return };
        let selector = service.spec.iter().flat_map(|spec| spec.selector.iter().flatten());
        let labels = selector.map(|(label, value)| label_key(entry.key.namespace(), label, value));
        let rarest = labels.min_by_key(|label| self.by_label.get(label).map_or(0, BTreeMap::len));
        let Some(label) = rarest else { return };
        self.by_label.entry(label.clone()).or_default().insert(entry.key.clone(), entry.clone());
        self.labels.insert(entry.key.clone(), label);
    }

    pub fn remove(&mut self, key: &Key) {
        if let Some(label) = self.labels.remove(key) {
            drop_from(&mut self.by_label, &label, key);
        }
    }

    /// The Services that may select a pod with these labels, sorted by name. No other one does.
    pub fn candidates(&self, namespace: &str, pod_labels: &BTreeMap<String, String>) -> Vec<&Arc<Entry>> {
        let lists = pod_labels
            .iter()
            .filter_map(|(label, value)| self.by_label.get(&label_key(namespace, label, value)));
        let mut candidates: Vec<&Arc<Entry>> = lists.flat_map(BTreeMap::values).collect();
        candidates.sort_by(|one, other| one.key.cmp(&other.key));
        candidates
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ServiceSpec;
    use naru_model::Object as _;

    use super::*;
    use crate::{
        framework::key_of,
        testing::{SimulatedCluster, named},
    };

    /// The label that all share comes first.
    fn labels(instance: &str) -> BTreeMap<String, String> {
        [("app".to_owned(), "shop".to_owned()), ("instance".to_owned(), instance.to_owned())].into()
    }

    fn service(name: &str, selector: BTreeMap<String, String>) -> Service {
        let spec = ServiceSpec { selector: Some(selector), ..ServiceSpec::default() };
        Service { metadata: named(name), spec: Some(spec), status: None }
    }

    fn selecting(cluster: &SimulatedCluster, namespace: &str, instance: &str) -> Vec<String> {
        let services = cluster.cache.services_selecting(namespace, &labels(instance));
        services.iter().map(|service| service.name().to_owned()).collect()
    }

    #[test]
    fn a_pod_is_compared_with_few_of_many_services() {
        let (mut cluster, mut selectors) = (SimulatedCluster::default(), ServiceSelectors::default());
        for name in (0..100).map(|index| format!("web{index}")) {
            cluster.add(service(&name, labels(&name)));
            selectors.put(cluster.cache.entry(&key_of::<Service>("default", &name)).unwrap());
        }
        assert_eq!(selectors.candidates("default", &labels("web50")).len(), 2);
        assert_eq!(selecting(&cluster, "default", "web50"), ["web50"]);
        assert_eq!(selecting(&cluster, "default", "web0"), ["web0"]);
        assert!(selecting(&cluster, "other", "web50").is_empty());
    }

    #[test]
    fn the_index_follows_changes_and_deletions() {
        let mut cluster = SimulatedCluster::default();
        cluster.add(service("all", crate::testing::labels("app", "shop")));
        cluster.add(service("none", BTreeMap::new()));
        cluster.add(service("web", labels("blue")));
        assert_eq!(selecting(&cluster, "default", "blue"), ["all", "web"]);

        cluster.edit::<Service>("default", "web", |web| web.spec = service("web", labels("green")).spec);
        assert_eq!(selecting(&cluster, "default", "blue"), ["all"]);
        assert_eq!(selecting(&cluster, "default", "green"), ["all", "web"]);

        cluster.cache.remove(&key_of::<Service>("default", "web"), cluster.now);
        assert_eq!(selecting(&cluster, "default", "green"), ["all"]);
    }
}
