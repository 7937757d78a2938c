//! The horizontal pod autoscaler: scales workloads according to metrics.
//!
//! Every 15 seconds, and when its spec changes, an autoscaler's metrics are compared with their targets. The
//! target's scale is then changed, within the limits of the spec. The target can be of any kind with a scale.
//!
//! **Invariant:** missing values never shrink a workload. Pods without values are counted such that the
//! change becomes smaller, and if a metric fails, the others cannot remove replicas.
//!
//! Unlike other controllers, this one has state: recommendations and changes of size in the last minutes, and
//! the pods of each target. As in Kubernetes, it is lost in a restart. The current size is then the first
//! recommendation, so nothing shrinks within the stabilization window.
//!
//! **Deliberately absent:** measuring. Resource usage comes from `naru_apiserver::resource_metrics`, which queries
//! nodes only when needed, and other metrics from the servers of `custom.metrics.k8s.io` and
//! `external.metrics.k8s.io`.
//!
//! Specification: <https://kubernetes.io/docs/concepts/workloads/autoscaling/horizontal-pod-autoscale/>

mod calculator; // Computes replicas from values.
mod decision; // Decides the size and the status.
mod external_metrics; // Metrics of other API servers.
mod limits; // Limits on size and speed.
mod memory; // State between decisions.
mod metric_values; // Values to fetch.
mod metrics; // Evaluates each metric.
mod pods; // The target's pods.
mod resources; // Metrics of cpu and memory.
mod target; // The scaled object.
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use naru_apimachinery::Catalog;
use naru_apimachinery::other_servers::MetricsApis;
use naru_model::Object;
use naru_store::Key;

use super::{
    common::reference,
    framework::{Action, Cache, Change, ClusterView, Event, Plan, Reconciler, Report, Write},
};

pub use target::group_of;

use decision::{Decision, Outcome, Reconciliation, Rescale};
use memory::{Memories, Remembering};
use metric_values::FetchMetricValues;

/// Scales the targets of HorizontalPodAutoscalers.
pub struct Autoscalers {
    /// Used to find out which kinds have a scale.
    catalog: Arc<Catalog>,
    apis: Arc<dyn MetricsApis>,
    memories: Arc<Memories>,
}

impl Autoscalers {
    pub fn new(catalog: Arc<Catalog>, apis: Arc<dyn MetricsApis>) -> Self {
        Self { catalog, apis, memories: Arc::default() }
    }

    fn carry_out(&self, autoscaler: &HorizontalPodAutoscaler, decision: Decision, plan: &mut Plan) {
        let about = |success, failure| Report { about: reference(autoscaler), success, failure };
        plan.then(
            decision
                .events
                .into_iter()
                .map(|event| Write::from(Action::EmitEvent).reported(about(Some(event), None))),
        );
        if let Some(Rescale { target, replicas, reason }) = decision.rescale {
            let message = format!("New size: {replicas}; reason: {reason}");
            let failure = Event::warning("FailedRescale", format!("{message}; error: {{error}}"));
            let scale = Action::Scale { key: target.key, uid: target.uid, replicas };
            let success = Event::normal("SuccessfulRescale", message);
            plan.then([Write::from(scale).reported(about(Some(success), Some(failure)))]);
        }
        // Save the autoscaler's state only after the plan was carried out.
        plan.then([Write::effect(Remembering {
            memories: self.memories.clone(),
            uid: autoscaler.uid().into(),
            memory: decision.memory,
        })]);
        if autoscaler.status.as_ref() != Some(&decision.status) {
            let autoscaler = HorizontalPodAutoscaler { status: Some(decision.status), ..autoscaler.clone() };
            plan.then([Write::update_status(autoscaler)]);
        }
    }
}

impl Reconciler for Autoscalers {
    type Object = HorizontalPodAutoscaler;

    fn name(&self) -> &'static str {
        "horizontal-pod-autoscaler"
    }

    fn concerns(&self, change: &Change<'_>, _cache: &Cache, _enqueue: &mut dyn FnMut(Key)) {
        if change.is_deleted && change.is::<HorizontalPodAutoscaler>() {
            self.memories.forget(&change.entry.meta.uid);
        }
    }

    fn reconcile(&self, autoscaler: &HorizontalPodAutoscaler, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let (memory, values) = self.memories.of(autoscaler.uid());
        let generation = autoscaler.metadata.generation.unwrap_or_default();
        if let Some(rest) = memory.rest(generation, view.now) {
            plan.requeue_after(rest);
            return plan;
        }
        let reconciliation = Reconciliation {
            autoscaler,
            cache: view.cache,
            kinds: &self.catalog.kinds(),
            now: view.now,
            values: &values.unwrap_or_default(),
            others: &self.memories,
            rejection: view.last_failure,
        };
        match reconciliation.decide(memory) {
            Outcome::Fetch(queries, memory) => plan.then([Write::effect(FetchMetricValues {
                apis: self.apis.clone(),
                memories: self.memories.clone(),
                uid: autoscaler.uid().into(),
                memory,
                queries,
            })]),
            Outcome::Decided(decision) => self.carry_out(autoscaler, *decision, &mut plan),
        }
        plan.requeue_after(Duration::ZERO);
        plan
    }
}
