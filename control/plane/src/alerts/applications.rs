//! Judges all applications and queues in the store, one at a time, so that the memory does not grow with their number.

use std::{collections::HashMap, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use naru_access::auth::revocation::is_tenant_stopped;
use naru_application::names::{ApplicationName, Track};
use naru_health::{
    Findings, NamespaceObjects, WorkloadList, WorkloadTraffic, namespace_findings,
    stored::{application_objects, decode},
};
use naru_model::telemetry::{Workload, workload_name};
use naru_store::{Entry, Scope, Snapshot};

pub fn findings(
    snapshot: &Snapshot,
    workloads: Vec<Workload>,
    unreachable_nodes: &[String],
    now: Timestamp,
) -> Findings {
    let mut workloads: HashMap<_, _> = workloads
        .into_iter()
        .map(|workload| ((workload.namespace.clone(), workload.name.clone()), workload))
        .collect();
    let mut findings = Findings::default();
    // A suspended tenant is down on purpose.
    let is_active = |entry: &Arc<Entry>| !is_tenant_stopped(snapshot, &entry.meta.namespace);
    for entry in snapshot.range(&Scope::all("applications.naru.dev"), None).filter(is_active) {
        let name = ApplicationName { namespace: entry.meta.namespace.clone(), name: entry.meta.name.clone() };
        let traffic = [Track::Stable, Track::Canary].into_iter().filter_map(|track| {
            workloads.remove(&(name.namespace.clone(), workload_name("Deployment", &name.name_of(track))))
        });
        let items = traffic.map(WorkloadTraffic::from).collect();
        let objects = application_objects(snapshot, &name);
        findings.append(namespace_findings(&NamespaceObjects {
            pods: objects.pods.into_iter().map(without_output).collect(),
            telemetry: WorkloadList { items, unreachable_nodes: unreachable_nodes.to_vec() },
            read_at: now,
            ..objects
        }));
    }
    for entry in snapshot.range(&Scope::all("queues.naru.dev"), None).filter(is_active) {
        let queues = Vec::from_iter(decode(&entry));
        findings.append(namespace_findings(&NamespaceObjects { queues, ..NamespaceObjects::default() }));
    }
    findings
}

/// Removes the last lines of failed containers. They may have secrets, and the webhook is often another company's.
fn without_output(mut pod: Pod) -> Pod {
    let lists = pod
        .status
        .iter_mut()
        .flat_map(|status| [&mut status.container_statuses, &mut status.init_container_statuses]);
    let states =
        lists.flatten().flatten().flat_map(|container| [&mut container.state, &mut container.last_state]);
    for exit in states.flatten().filter_map(|state| state.terminated.as_mut()) {
        exit.message = None;
    }
    pod
}
