//! Counts the pods of a PodDisruptionBudget, and computes how many may be evicted.

use std::{collections::BTreeMap, time::Duration};

use std::sync::Arc;

use k8s_openapi::{
    api::{
        core::v1::Pod,
        policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus},
    },
    apimachinery::pkg::apis::meta::v1::{Condition, LabelSelector, Time},
    jiff::{SignedDuration, Timestamp},
};
use naru_apimachinery::Catalog;
use naru_model::{
    Object, condition,
    selector::{format_api, matches_api},
};
use naru_store::Key;

use super::{
    NAME,
    expected::{Expected, expected},
};
use crate::{
    common::{emit_event, later, until},
    framework::{
        Cache, Change, ClusterView, Event, Member, Plan, Reconciler, Write, brief, controller_of, decoded,
        key_of,
    },
};

const CONDITION: &str = "DisruptionAllowed";
/// The time after which a pod that was evicted, but not deleted, counts as healthy again.
const DELETION_TIMEOUT: SignedDuration = SignedDuration::from_mins(2);
/// The shortest time between two counts. Each count reads all pods of the budget, and a thousand of them may
/// change at once.
const PACE: Duration = Duration::from_millis(100);

/// Updates the status of PodDisruptionBudgets.
pub struct Budgets {
    /// Used to find out which kinds have a scale.
    pub catalog: Arc<Catalog>,
}

impl Reconciler for Budgets {
    type Object = PodDisruptionBudget;

    fn name(&self) -> &'static str {
        NAME
    }

    /// Watches pods only, because scaling a workload also changes its pods.
    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        if !cache.has_budgets() || !change.is::<Pod>() || !affects_counts(change) {
            return;
        }
        for entry in cache.budgets_in(change.entry.key.namespace()) {
            let Some(budget) = decoded::<PodDisruptionBudget>(entry) else { continue };
            let Some(selector) = selector_of(&budget) else { continue };
            if change.states().any(|pod| matches_api(selector, &*pod.meta.labels)) {
                enqueue(entry.key.clone());
            }
        }
    }

    fn reconcile(&self, budget: &PodDisruptionBudget, view: &ClusterView<'_>) -> Plan {
        let pods = pods_of(budget, view.cache);
        let mut news = Vec::new();
        if pods.is_empty() {
            news.push(emit_event(budget, Event::normal("NoPods", "No matching pods found")));
        }
        let mut plan = Plan::nothing();
        let status = match expected(budget, &pods, view.cache, &self.catalog.kinds()) {
            Ok(expected) => {
                if expected.has_unmanaged {
                    news.push(emit_event(budget, unmanaged(budget)));
                }
                let disrupted = Disrupted::of(budget, &pods, view);
                news.extend(
                    disrupted
                        .overdue
                        .iter()
                        .filter_map(Member::pod)
                        .map(|pod| emit_event(&*pod, not_deleted(budget))),
                );
                if let Some(next) = disrupted.next_expiry {
                    plan.requeue_after(until(next, view.now));
                }
                counted(budget, &pods, &expected, disrupted.waiting, view.now)
            }
            Err(problem) => {
                let message = format!("Failed to calculate the number of expected pods: {problem}");
                news.push(emit_event(budget, Event::warning("CalculateExpectedPodCountFailed", message)));
                failed(budget, problem, view.now)
            }
        };
        if budget.status.as_ref() != Some(&status) {
            let budget = PodDisruptionBudget { status: Some(status), ..budget.clone() };
            plan.then([Write::update_status(budget)]);
            // Only when the status changes, since otherwise each change of a pod would repeat the events.
            plan.then(news);
        }
        plan
    }

    fn pace(&self) -> Duration {
        PACE
    }
}

/// Whether this pod change can affect the pod counts in a PodDisruptionBudget's status.
fn affects_counts(change: &Change<'_>) -> bool {
    let Some(previous) = change.previous.filter(|_| !change.is_deleted) else { return true };
    let (old, new) = (&previous.meta, &change.entry.meta);
    let owner = |meta| controller_of(meta).map(|owner| &owner.uid);
    if old.uid != new.uid || old.labels != new.labels || owner(old) != owner(new) {
        return true;
    }
    let is_ready = |entry| brief(entry).is_some_and(|pod| pod.is_ready);
    old.deletion_timestamp.is_some() != new.deletion_timestamp.is_some()
        || is_ready(previous) != is_ready(change.entry)
}

fn selector_of(budget: &PodDisruptionBudget) -> Option<&LabelSelector> {
    budget.spec.as_ref()?.selector.as_ref()
}

/// The pods of the budget. An empty selector matches the whole namespace, a missing one nothing.
fn pods_of(budget: &PodDisruptionBudget, cache: &Cache) -> Vec<Member> {
    let Some(selector) = selector_of(budget) else { return Vec::new() };
    let matches = |pod: &Member| matches_api(selector, pod.labels());
    match &selector.match_labels {
        Some(labels) if !labels.is_empty() => {
            cache.pods_with_labels(budget.namespace(), labels).filter(matches).collect()
        }
        _ => cache.pods_in(budget.namespace()).filter(matches).collect(),
    }
}

/// The pods for which the budget has allowed an eviction.
struct Disrupted {
    /// Pods that were not deleted yet, with the time of their eviction.
    waiting: BTreeMap<String, Time>,
    /// Pods that were not deleted in time.
    overdue: Vec<Member>,
    /// The time at which the first of the waiting pods is overdue.
    next_expiry: Option<Timestamp>,
}

impl Disrupted {
    fn of(budget: &PodDisruptionBudget, pods: &[Member], view: &ClusterView<'_>) -> Self {
        let mut disrupted = Self { waiting: BTreeMap::new(), overdue: Vec::new(), next_expiry: None };
        let Some(known) = budget.status.as_ref().and_then(|status| status.disrupted_pods.as_ref()) else {
            return disrupted;
        };
        let key = key_of::<PodDisruptionBudget>(budget.namespace(), budget.name());
        for pod in pods.iter().filter(|pod| !pod.is_deleting()) {
            let Some(since) = known.get(pod.name()) else { continue };
            // A StatefulSet's next pod has the same name, and may be there within the second of the eviction.
            let meta = &pod.entry.meta;
            let is_successor = view.cache.evicted_uid(&key, pod.name()).is_some_and(|uid| uid != meta.uid)
                || meta.creation_timestamp.is_some_and(|created| created > since.0);
            if is_successor {
                continue;
            }
            let expiry = later(since.0, DELETION_TIMEOUT);
            if expiry <= view.now {
                disrupted.overdue.push(pod.clone());
            } else {
                disrupted.next_expiry = Some(disrupted.next_expiry.map_or(expiry, |next| next.min(expiry)));
                disrupted.waiting.insert(pod.name().into(), since.clone());
            }
        }
        disrupted
    }
}

/// The budget's status with recomputed pod counts.
fn counted(
    budget: &PodDisruptionBudget,
    pods: &[Member],
    expected: &Expected,
    waiting: BTreeMap<String, Time>,
    now: Timestamp,
) -> PodDisruptionBudgetStatus {
    let is_healthy =
        |pod: &&Member| !pod.is_deleting() && !waiting.contains_key(pod.name()) && pod.brief.is_ready;
    let healthy = i32::try_from(pods.iter().filter(is_healthy).count()).unwrap_or(i32::MAX);
    // A budget without pods allows no evictions. Otherwise, its first pods could be evicted before they are
    // counted.
    let allowed = if expected.pods > 0 { healthy.saturating_sub(expected.desired_healthy).max(0) } else { 0 };
    let old = budget.status.as_ref();
    let mut status = PodDisruptionBudgetStatus {
        conditions: old.and_then(|status| status.conditions.clone()),
        current_healthy: Some(healthy),
        desired_healthy: Some(expected.desired_healthy),
        disrupted_pods: (!waiting.is_empty()).then_some(waiting),
        disruptions_allowed: Some(allowed),
        expected_pods: Some(expected.pods),
        observed_generation: budget.metadata.generation,
    };
    let reason = if allowed > 0 { "SufficientPods" } else { "InsufficientPods" };
    report(&mut status, allowed > 0, reason, String::new(), now);
    status
}

/// The status if the pods cannot be counted: no evictions are allowed. `observedGeneration` stays as it is.
fn failed(budget: &PodDisruptionBudget, problem: String, now: Timestamp) -> PodDisruptionBudgetStatus {
    let mut status = budget.status.clone().unwrap_or_default();
    status.disruptions_allowed = Some(0);
    report(&mut status, false, "SyncFailed", problem, now);
    status
}

fn report(
    status: &mut PodDisruptionBudgetStatus,
    is_allowed: bool,
    reason: &str,
    message: String,
    now: Timestamp,
) {
    let condition = Condition {
        type_: CONDITION.into(),
        status: if is_allowed { "True" } else { "False" }.into(),
        reason: reason.into(),
        message,
        last_transition_time: Time(now),
        observed_generation: status.observed_generation,
    };
    condition::set(&mut status.conditions, condition, now);
}

fn unmanaged(budget: &PodDisruptionBudget) -> Event {
    let selector = format_api(selector_of(budget));
    Event::warning(
        "UnmanagedPods",
        format!(
            "Pods selected by this PodDisruptionBudget (selector: {selector}) have no controller, so they are not \
             counted as expected and its status may not say what it should; to count them, set \
             \".spec.minAvailable\" to an integer"
        ),
    )
}

fn not_deleted(budget: &PodDisruptionBudget) -> Event {
    let (namespace, name) = (budget.namespace(), budget.name());
    Event::warning(
        "NotDeleted",
        format!("Pod was expected by PDB {namespace}/{name} to be deleted but it wasn't"),
    )
}
