//! Decides the new size of an autoscaler's target, and writes the autoscaler's status.

use std::collections::BTreeSet;

use k8s_openapi::{
    api::autoscaling::v2::{
        HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerStatus,
        MetricStatus,
    },
    apimachinery::pkg::apis::meta::v1::Time,
    jiff::Timestamp,
};
use naru_apimachinery::Kinds;
use naru_model::{ApiError, Object, condition, quantity::Quantity, selector::Selector};

use super::{
    calculator::Tolerances,
    limits::{Limits, horizons},
    memory::{Memories, Memory},
    metric_values::{MetricQueries, MetricValues},
    metrics::{MetricContext, MetricError},
    pods::{self, Worker},
    target::Target,
};
use crate::framework::{Cache, Event, Member, resource_of};

const ABLE_TO_SCALE: &str = "AbleToScale";
const SCALING_ACTIVE: &str = "ScalingActive";
const SCALING_LIMITED: &str = "ScalingLimited";
/// Marks a size of zero that was set by an autoscaler, which may then scale up again. A zero set by another client is
/// left alone.
const SCALED_TO_ZERO: &str = "ScaledToZero";

/// The input for one reconcile of an autoscaler.
pub struct Reconciliation<'a> {
    pub autoscaler: &'a HorizontalPodAutoscaler,
    pub cache: &'a Cache,
    pub kinds: &'a Kinds,
    pub now: Timestamp,
    pub values: &'a MetricValues,
    /// The state of all autoscalers.
    pub others: &'a Memories,
    /// The API's error if it refused to scale the target a moment ago.
    pub rejection: Option<&'a ApiError>,
}

pub enum Outcome {
    /// These metrics must be fetched before a decision is possible.
    Fetch(MetricQueries, Memory),
    Decided(Box<Decision>),
}

pub struct Decision {
    pub status: HorizontalPodAutoscalerStatus,
    pub memory: Memory,
    pub events: Vec<Event>,
    pub rescale: Option<Rescale>,
}

/// A new replica count for the scale target.
pub struct Rescale {
    pub target: Target,
    pub replicas: i32,
    pub reason: String,
}

/// The largest number of replicas that any metric proposes.
struct LargestProposal {
    replicas: i32,
    metric: String,
}

/// The event and condition to report when no metric is usable.
struct Undecided {
    event: Event,
    reason: &'static str,
    message: String,
}

impl Reconciliation<'_> {
    pub fn decide(&self, memory: Memory) -> Outcome {
        let status = self.autoscaler.status.clone().unwrap_or_default();
        let mut decision = Decision { status, memory, events: Vec::new(), rescale: None };
        let spec = &self.autoscaler.spec;
        let namespace = self.autoscaler.namespace();
        match Target::find(&spec.scale_target_ref, namespace, self.cache, self.kinds) {
            Ok(target) => {
                if let Some(queries) = self.decide_on(target, &mut decision) {
                    return Outcome::Fetch(queries, decision.memory);
                }
            }
            Err(why) => {
                decision.memory.pods = None;
                let message =
                    format!("the HPA controller was unable to get the target's current scale: {why}");
                decision.events.push(Event::warning("FailedGetScale", why));
                self.set_condition(&mut decision, ABLE_TO_SCALE, false, "FailedGetScale", message);
            }
        }
        decision.memory.decide(self.autoscaler.metadata.generation.unwrap_or_default(), self.now);
        Outcome::Decided(Box::new(decision))
    }

    /// Decides how to scale the target. Returns the metrics that must be fetched first, if any.
    fn decide_on(&self, target: Target, decision: &mut Decision) -> Option<MetricQueries> {
        let spec = &self.autoscaler.spec;
        let (current, min, max) =
            (target.scale.spec_replicas, spec.min_replicas.unwrap_or(1), spec.max_replicas);
        let message = "the HPA controller was able to get the target's current scale";
        self.set_condition(decision, ABLE_TO_SCALE, true, "SucceededGetScale", message);
        decision.memory.begin(current, self.now);

        let was_ours = condition::is_true(decision.status.conditions.as_ref(), SCALED_TO_ZERO);
        let (replicas, reason, metrics) = match current {
            0 if !was_ours || (min == 0 && !self.measures_others()) => {
                let message = "scaling is disabled since the replica count of the target is zero";
                self.set_condition(decision, SCALING_ACTIVE, false, "ScalingDisabled", message);
                (0, String::new(), None)
            }
            1.. if current > max => (max, "Current number of replicas above Spec.MaxReplicas".into(), None),
            1.. if current < min => (min, "Current number of replicas below Spec.MinReplicas".into(), None),
            _ => {
                let (wanted, metrics) = match self.measure(&target, decision) {
                    Ok(measured) => measured,
                    Err(queries) => return Some(queries),
                };
                let Some(wanted) = wanted else {
                    self.count(decision, current, metrics);
                    return None;
                };
                let (replicas, reason) = self.limited(&wanted, current, decision);
                (replicas, reason, metrics)
            }
        };
        self.count(decision, current, metrics);
        if replicas == current {
            decision.status.desired_replicas = current;
        } else if let Some(why) = self.rejection {
            let message = format!("the HPA controller was unable to update the target scale: {why}");
            self.set_condition(decision, ABLE_TO_SCALE, false, "FailedUpdateScale", message);
        } else {
            self.rescale(decision, Rescale { target, replicas, reason });
        }
        None
    }

    fn rescale(&self, decision: &mut Decision, rescale: Rescale) {
        let (current, replicas) = (rescale.target.scale.spec_replicas, rescale.replicas);
        let message = format!("the HPA controller was able to update the target scale to {replicas}");
        self.set_condition(decision, ABLE_TO_SCALE, true, "SucceededRescale", message);
        let (is_zero, reason, message) = if replicas == 0 && self.measures_others() {
            (true, "ScaledToZero", "the HPA controller scaled the workload to zero")
        } else {
            (false, "NotScaledToZero", "the HPA controller did not scale the workload to zero")
        };
        self.set_condition(decision, SCALED_TO_ZERO, is_zero, reason, message);
        decision.status.desired_replicas = replicas;
        decision.status.last_scale_time = Some(Time(self.now));
        let (_, kept) = horizons(self.autoscaler.spec.behavior.as_ref());
        decision.memory.rescale(replicas.saturating_sub(current), kept, self.now);
        decision.rescale = Some(rescale);
    }

    /// Evaluates all metrics. `None` if they are not enough for a decision; the conditions then say why.
    fn measure(
        &self,
        target: &Target,
        decision: &mut Decision,
    ) -> Result<(Option<LargestProposal>, Option<Vec<MetricStatus>>), MetricQueries> {
        let metrics = self.autoscaler.spec.metrics.as_deref().unwrap_or_default();
        let pods = match self.pods(target, &mut decision.memory) {
            Ok(pods) => pods,
            Err(Undecided { event, reason, message }) => {
                let why = event.message.clone();
                decision.events.extend([event, Event::warning("FailedComputeMetricsReplicas", why)]);
                self.set_condition(decision, SCALING_ACTIVE, false, reason, message);
                return Ok((None, None));
            }
        };
        let context = MetricContext {
            namespace: self.autoscaler.namespace(),
            scale: &target.scale,
            pods: pods.iter().filter_map(Worker::of).collect(),
            cache: self.cache,
            tolerances: self.tolerances(),
            now: self.now,
        };
        let queries = context.queries(metrics);
        if !self.values.covers(&queries) {
            return Err(queries);
        }
        let (mut wanted, mut failures) = (None::<LargestProposal>, Vec::new());
        let mut statuses = Vec::new();
        for metric in metrics {
            match context.propose(metric, self.values) {
                Ok(proposal) => {
                    if wanted.as_ref().is_none_or(|most| proposal.replicas > most.replicas) {
                        wanted =
                            Some(LargestProposal { replicas: proposal.replicas, metric: proposal.metric });
                    }
                    statuses.push(proposal.status);
                }
                Err(failure) => {
                    decision.events.push(Event::warning(failure.reason, failure.why.clone()));
                    failures.push(failure);
                    // A placeholder, which keeps the other statuses at their index.
                    statuses.push(MetricStatus::default());
                }
            }
        }
        // A failed metric might propose more replicas, so the others must not shrink the target.
        let wanted = wanted.filter(|most| failures.is_empty() || most.replicas >= target.scale.spec_replicas);
        match (&wanted, failures.first()) {
            (None, Some(MetricError { reason, why, in_full })) => {
                let (bad, all) = (failures.len(), metrics.len());
                let message =
                    format!("invalid metrics ({bad} invalid out of {all}), first error is: {in_full}");
                decision.events.push(Event::warning("FailedComputeMetricsReplicas", message));
                let message = format!("the HPA was unable to compute the replica count: {why}");
                self.set_condition(decision, SCALING_ACTIVE, false, reason, message);
            }
            (Some(LargestProposal { metric, .. }), _) => {
                let message =
                    format!("the HPA was able to successfully calculate a replica count from {metric}");
                self.set_condition(decision, SCALING_ACTIVE, true, "ValidMetricFound", message);
            }
            (None, None) => (),
        }
        Ok((wanted, Some(statuses)))
    }

    /// The pods of the target, unless another autoscaler scales them, too.
    fn pods(&self, target: &Target, memory: &mut Memory) -> Result<Vec<Member>, Undecided> {
        let text = &target.scale.selector;
        if text.is_empty() {
            let message = "the HPA target's scale is missing a selector".into();
            let event = Event::warning("SelectorRequired", "selector is required");
            return Err(Undecided { event, reason: "InvalidSelector", message });
        }
        let undecided = |reason, message: String| {
            let event = Event::warning(reason, message.clone());
            Undecided { event, reason, message }
        };
        let selector = Selector::parse(text).map_err(|error| {
            let what = "couldn't convert selector into a corresponding internal selector object";
            undecided("InvalidSelector", format!("{what}: {error}"))
        })?;
        let namespace = self.autoscaler.namespace();
        let pods = pods::selected(&selector, namespace, self.cache);
        memory.pods = Some(selector);
        // Most pods of a target have equal labels.
        let labels: BTreeSet<_> = pods.iter().map(Member::labels).collect();
        let mut others = self
            .cache
            .entries(&resource_of::<HorizontalPodAutoscaler>(), Some(namespace))
            .map(|entry| &entry.meta);
        let rival = others
            .find(|other| other.uid != self.autoscaler.uid() && self.others.has_pods(&other.uid, &labels));
        let Some(rival) = rival else { return Ok(pods) };
        let (own, other) = (self.autoscaler.name(), &rival.name);
        let message = format!(
            "pods by selector {text} are controlled by more than one HPA (e.g. [{namespace}/{own} {namespace}/{other}])"
        );
        Err(undecided("AmbiguousSelector", message))
    }

    /// The new replica count after applying all limits, and the reason for it.
    fn limited(&self, wanted: &LargestProposal, current: i32, decision: &mut Decision) -> (i32, String) {
        let spec = &self.autoscaler.spec;
        let (behavior, min) = (spec.behavior.as_ref(), spec.min_replicas.unwrap_or(1));
        let limits = Limits {
            behavior,
            min,
            max: spec.max_replicas,
            current,
            memory: &decision.memory,
            now: self.now,
        };
        let limited = limits.apply(wanted.replicas);
        decision.memory.recommend(wanted.replicas, horizons(behavior).0, self.now);
        let (reason, message) = limited.able_to_scale;
        self.set_condition(decision, ABLE_TO_SCALE, true, reason, message);
        let (reason, message) = limited.scaling_limited;
        self.set_condition(decision, SCALING_LIMITED, limited.is_limited, reason, message);
        // `minReplicas` may have been raised while the size was zero.
        let wakes = current == 0 && limited.replicas < min;
        let reason = match wanted.replicas {
            replicas if replicas > current => format!("{} above target", wanted.metric),
            replicas if replicas < current => "All metrics below target".into(),
            _ if wakes => "Current number of replicas below Spec.MinReplicas".into(),
            _ => String::new(),
        };
        (if wakes { min } else { limited.replicas }, reason)
    }

    fn tolerances(&self) -> Tolerances {
        let behavior = self.autoscaler.spec.behavior.as_ref();
        let up = behavior.and_then(|behavior| behavior.scale_up.as_ref());
        let down = behavior.and_then(|behavior| behavior.scale_down.as_ref());
        let [down, up] = [down, up].map(|rules| {
            let tolerance = rules.and_then(|rules| Quantity::try_from(rules.tolerance.as_ref()?).ok());
            tolerance.map_or(Tolerances::DEFAULT, |tolerance| tolerance.nanos() as f64 / 1e9)
        });
        Tolerances { down, up }
    }

    /// Whether the autoscaler has Object or External metrics, which exist even when the target has no pods.
    fn measures_others(&self) -> bool {
        let mut metrics = self.autoscaler.spec.metrics.iter().flatten();
        metrics.any(|metric| metric.object.is_some() || metric.external.is_some())
    }

    fn count(&self, decision: &mut Decision, current: i32, metrics: Option<Vec<MetricStatus>>) {
        let status = &mut decision.status;
        status.current_replicas = Some(current);
        status.current_metrics = metrics;
        status.observed_generation = self.autoscaler.metadata.generation;
    }

    fn set_condition(
        &self,
        decision: &mut Decision,
        kind: &str,
        is_true: bool,
        reason: &str,
        message: impl Into<String>,
    ) {
        let condition = HorizontalPodAutoscalerCondition {
            type_: kind.into(),
            status: if is_true { "True" } else { "False" }.into(),
            reason: Some(reason.into()),
            message: Some(message.into()),
            ..HorizontalPodAutoscalerCondition::default()
        };
        condition::set(&mut decision.status.conditions, condition, self.now);
    }
}
