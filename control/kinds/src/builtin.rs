//! The list of the kinds that are built in.

use naru_apimachinery::Kinds;

use crate::{
    autoscaler, certificates, configmap, controllerrevision, core_computed, crd, cronjob, daemonset,
    deployment, disruptionbudget, endpoints, endpointslice, event, job, lease, limitrange, namespace, node,
    persistentvolume, persistentvolumeclaim, pod, podtemplate, priorityclass, rbac, replicaset,
    replicationcontroller, resourcequota, reviews, runtimeclass, secret, service, serviceaccount,
    statefulset,
};

/// The built-in kinds of every cluster. To add a kind, add a line here.
pub fn builtin() -> Kinds {
    let mut kinds = Kinds::default();
    kinds.add(namespace::Namespaces);
    kinds.add(node::Nodes);
    kinds.add(pod::Pods);
    kinds.add(service::Services);
    kinds.add(endpoints::EndpointsKind);
    kinds.add(configmap::ConfigMaps);
    kinds.add(secret::Secrets);
    kinds.add(serviceaccount::ServiceAccounts);
    kinds.add(podtemplate::PodTemplates);
    kinds.add(replicationcontroller::ReplicationControllers);
    kinds.add(persistentvolume::PersistentVolumes);
    kinds.add(persistentvolumeclaim::PersistentVolumeClaims);
    kinds.add(resourcequota::ResourceQuotas);
    kinds.add(limitrange::LimitRanges);
    kinds.add_virtual(core_computed::ComponentStatuses);
    kinds.add_virtual(core_computed::Bindings);
    kinds.add(event::Events);
    kinds.add_view(&event::EVENTS_V1, "events", event::AS_EVENTS_V1);
    kinds.add(deployment::Deployments);
    kinds.add(replicaset::ReplicaSets);
    kinds.add(statefulset::StatefulSets);
    kinds.add(daemonset::DaemonSets);
    kinds.add(job::Jobs);
    kinds.add(cronjob::CronJobs);
    kinds.add(autoscaler::HorizontalPodAutoscalers);
    kinds.add_view(&autoscaler::V1, "horizontalpodautoscalers.autoscaling", autoscaler::AS_V1);
    kinds.add(disruptionbudget::PodDisruptionBudgets);
    kinds.add(priorityclass::PriorityClasses);
    kinds.add(runtimeclass::RuntimeClasses);
    kinds.add(controllerrevision::ControllerRevisions);
    kinds.add(lease::Leases);
    kinds.add(endpointslice::EndpointSlices);
    kinds.add(certificates::SigningRequests);
    kinds.add(certificates::TrustBundles);
    kinds.add(crate::pod_certificates::PodCertificateRequests);
    kinds.add(crate::storage_migration::StorageVersionMigrations);
    kinds.add(rbac::Roles);
    kinds.add(rbac::RoleBindings);
    kinds.add(rbac::ClusterRoles);
    kinds.add(rbac::ClusterRoleBindings);
    kinds.add_virtual(reviews::TokenReviews);
    kinds.add_virtual(reviews::SelfSubjectReviews);
    kinds.add_virtual(reviews::SubjectAccessReviews);
    kinds.add_virtual(reviews::LocalSubjectAccessReviews);
    kinds.add_virtual(reviews::SelfSubjectAccessReviews);
    kinds.add_virtual(reviews::SelfSubjectRulesReviews);
    crate::networking::add(&mut kinds);
    crate::storage::add(&mut kinds);
    crate::admissionregistration::add(&mut kinds);
    crate::flowcontrol::add(&mut kinds);
    kinds.add(crate::apiservice::ApiServices);
    kinds.add(crd::Definitions);
    crate::devices::add(&mut kinds);
    kinds.add(crate::application::Applications);
    kinds.add(crate::queue::Queues);
    kinds
}
