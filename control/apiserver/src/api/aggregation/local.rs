//! The APIServices for the groups and versions of this server itself: one for each, always available.

use std::collections::BTreeMap;

use k8s_openapi::{
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
    kube_aggregator::pkg::apis::apiregistration::v1::{APIService, APIServiceSpec},
};
use naru_apimachinery::ApiClient;
use naru_model::{ApiError, Delete, Object as _};
use naru_store::Scope;

use crate::api::discovery::priorities;

/// The label that states who maintains an APIService: `onstart` for built-in groups, `true` for those of
/// custom resources.
const MANAGED: &str = "kube-aggregator.kubernetes.io/automanaged";
/// The group of APIServices. As in Kubernetes, it has no APIService of its own.
const OWN_GROUP: &str = "apiregistration.k8s.io";

/// Creates missing APIServices, and deletes those of custom resources that no longer exist.
pub(super) async fn reconcile(client: &ApiClient) {
    let kinds = client.catalog().kinds();
    let mut wanted = BTreeMap::new();
    for served in kinds.all().iter().filter(|served| served.info.group != OWN_GROUP) {
        let (group, version) = (served.info.group, served.info.version);
        wanted.entry(format!("{version}.{group}")).or_insert((group, version, served.kind.is_custom()));
    }
    let view = client.store().snapshot();
    let mut stale = Vec::new();
    for entry in view.range(&Scope::all("apiservices.apiregistration.k8s.io"), None) {
        let is_wanted = wanted.remove(&entry.meta.name).is_some();
        if !is_wanted && entry.typed::<APIService>().is_ok_and(|service| is_of_definition(&service)) {
            stale.push(entry.typed::<APIService>());
        }
    }
    let made = wanted.into_iter().map(|(name, group_version)| async move {
        client.create(&local(name, group_version)).await.map(drop)
    });
    let removed = stale.into_iter().flatten().map(|service| async move {
        let options = Delete { uid: Some(service.uid().into()), ..Delete::default() };
        client.delete::<APIService>("", service.name(), options).await.map(drop)
    });
    let (made, removed) = tokio::join!(futures::future::join_all(made), futures::future::join_all(removed));
    for result in made.into_iter().chain(removed) {
        match result {
            Ok(()) | Err(ApiError::AlreadyExists { .. } | ApiError::NotFound { .. }) => {}
            Err(error) => tracing::warn!(%error, "an APIService could not be kept"),
        }
    }
}

fn is_of_definition(service: &APIService) -> bool {
    let label = service.metadata.labels.as_ref().and_then(|labels| labels.get(MANAGED));
    label.is_some_and(|label| label == "true")
        && service.spec.as_ref().is_some_and(|spec| spec.service.is_none())
}

fn local(name: String, (group, version, is_custom): (&str, &str, bool)) -> APIService {
    let (group_priority_minimum, version_priority) = priorities(group, version);
    let managed = if is_custom { "true" } else { "onstart" };
    APIService {
        metadata: ObjectMeta {
            name: Some(name),
            labels: Some([(MANAGED.to_owned(), managed.to_owned())].into()),
            ..ObjectMeta::default()
        },
        spec: Some(APIServiceSpec {
            group: (!group.is_empty()).then(|| group.to_owned()),
            version: Some(version.into()),
            group_priority_minimum,
            version_priority,
            ..APIServiceSpec::default()
        }),
        ..APIService::default()
    }
}
