//! Limits the recommended replicas: by earlier recommendations, by the speed of scaling, and by `minReplicas`
//! and `maxReplicas`.

use k8s_openapi::{
    api::autoscaling::v2::{HPAScalingRules, HorizontalPodAutoscalerBehavior},
    jiff::{SignedDuration, Timestamp},
};

use super::memory::Memory;

/// The default stabilization window for scaling down: the highest recommendation in this time is used.
const STABILIZATION: SignedDuration = SignedDuration::from_mins(5);
const STABILIZED_DOWN: (&str, &str) = (
    "ScaleDownStabilized",
    "recent recommendations were higher than current one, applying the highest recent recommendation",
);
const STABILIZED_UP: (&str, &str) = (
    "ScaleUpStabilized",
    "recent recommendations were lower than current one, applying the lowest recent recommendation",
);
const READY: (&str, &str) = ("ReadyForNewScale", "recommended size matches current size");
const IN_RANGE: (&str, &str) = ("DesiredWithinRange", "the desired count is within the acceptable range");
const TOO_FAST_UP: (&str, &str) =
    ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate");
const TOO_FAST_DOWN: (&str, &str) =
    ("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate");
const TOO_MANY: (&str, &str) =
    ("TooManyReplicas", "the desired replica count is more than the maximum replica count");
const TOO_FEW: (&str, &str) =
    ("TooFewReplicas", "the desired replica count is less than the minimum replica count");

/// The inputs that limit a target's replica count: bounds, scaling behaviour and history.
pub struct Limits<'a> {
    pub behavior: Option<&'a HorizontalPodAutoscalerBehavior>,
    pub min: i32,
    pub max: i32,
    pub current: i32,
    pub memory: &'a Memory,
    pub now: Timestamp,
}

/// The replica count after applying the limits, with reasons and messages for two conditions.
#[derive(Debug, PartialEq, Eq)]
pub struct Limited {
    pub replicas: i32,
    /// The reason and message of the condition `AbleToScale`.
    pub able_to_scale: (&'static str, &'static str),
    pub is_limited: bool,
    pub scaling_limited: (&'static str, &'static str),
}

impl Limits<'_> {
    pub fn apply(&self, wanted: i32) -> Limited {
        let stabilized = match self.behavior {
            None => self.memory.recommended(STABILIZATION, self.now).fold(wanted, i32::max),
            Some(behavior) => self.stabilized(behavior, wanted),
        };
        let able_to_scale = match () {
            () if stabilized == wanted => READY,
            () if self.behavior.is_some() && wanted >= self.current => STABILIZED_UP,
            () => STABILIZED_DOWN,
        };
        let (replicas, scaling_limited) = match self.behavior {
            None => self.bounded(stabilized),
            Some(behavior) => self.paced(behavior, stabilized),
        };
        Limited { replicas, able_to_scale, is_limited: replicas != stabilized, scaling_limited }
    }

    /// The replicas after stabilization: the smallest change recommended within the windows of both
    /// directions.
    fn stabilized(&self, behavior: &HorizontalPodAutoscalerBehavior, wanted: i32) -> i32 {
        let recent = |rules, usual| self.memory.recommended(window(rules, usual), self.now);
        let least = recent(behavior.scale_up.as_ref(), SignedDuration::ZERO).fold(wanted, i32::min);
        let most = recent(behavior.scale_down.as_ref(), STABILIZATION).fold(wanted, i32::max);
        self.current.max(least).min(most)
    }

    /// The default rate limit, used if the spec has no scaling behaviour: the target can at most double, or grow to 4.
    fn bounded(&self, wanted: i32) -> (i32, (&'static str, &'static str)) {
        let fastest = self.current.saturating_mul(2).max(4);
        match () {
            () if wanted < self.min => (self.min, TOO_FEW),
            () if wanted > self.max.min(fastest) && self.max > fastest => (fastest, TOO_FAST_UP),
            () if wanted > self.max => (self.max, TOO_MANY),
            () => (wanted, IN_RANGE),
        }
    }

    fn paced(
        &self,
        behavior: &HorizontalPodAutoscalerBehavior,
        wanted: i32,
    ) -> (i32, (&'static str, &'static str)) {
        if wanted > self.current {
            let fastest = self.fastest(behavior.scale_up.as_ref(), true).max(self.current);
            let (most, why) = if self.max > fastest { (fastest, TOO_FAST_UP) } else { (self.max, TOO_MANY) };
            if wanted > most {
                return (most, why);
            }
        } else if wanted < self.current {
            let fastest = self.fastest(behavior.scale_down.as_ref(), false).min(self.current);
            let (least, why) =
                if self.min < fastest { (fastest, TOO_FAST_DOWN) } else { (self.min, TOO_FEW) };
            if wanted < least {
                return (least, why);
            }
        }
        (wanted, IN_RANGE)
    }

    /// The largest change in one direction that the rules allow now.
    fn fastest(&self, rules: Option<&HPAScalingRules>, is_up: bool) -> i32 {
        let select = rules.and_then(|rules| rules.select_policy.as_deref()).unwrap_or("Max");
        let policies = rules.and_then(|rules| rules.policies.as_deref()).unwrap_or_default();
        let sizes = policies.iter().map(|policy| {
            let period = SignedDuration::from_secs(policy.period_seconds.into());
            let before = self.current.saturating_sub(self.memory.growth(period, self.now));
            let part = f64::from(policy.value) / 100.0;
            match (policy.type_.as_str(), is_up) {
                ("Pods", true) => before.saturating_add(policy.value),
                ("Pods", false) => before.saturating_sub(policy.value),
                // Round towards the greater change. Otherwise, a percentage of a few replicas could be none.
                (_, true) => (f64::from(before) * (1.0 + part)).ceil() as i32,
                (_, false) => (f64::from(before) * (1.0 - part)) as i32,
            }
        });
        let size = match (select, is_up) {
            ("Disabled", _) => None,
            ("Min", true) | ("Max", false) => sizes.min(),
            _ => sizes.max(),
        };
        size.unwrap_or(self.current)
    }
}

/// The stabilization window of one direction.
fn window(rules: Option<&HPAScalingRules>, usual: SignedDuration) -> SignedDuration {
    let seconds = rules.and_then(|rules| rules.stabilization_window_seconds);
    seconds.map_or(usual, |seconds| SignedDuration::from_secs(seconds.into()))
}

/// How long to keep past recommendations and past scale events, respectively.
pub fn horizons(behavior: Option<&HorizontalPodAutoscalerBehavior>) -> (SignedDuration, SignedDuration) {
    let rules =
        behavior.into_iter().flat_map(|behavior| [&behavior.scale_up, &behavior.scale_down]).flatten();
    let mut horizons = (STABILIZATION, SignedDuration::ZERO);
    for rules in rules {
        horizons.0 = horizons.0.max(window(Some(rules), STABILIZATION));
        for policy in rules.policies.iter().flatten() {
            horizons.1 = horizons.1.max(SignedDuration::from_secs(policy.period_seconds.into()));
        }
    }
    horizons
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn now() -> Timestamp {
        Timestamp::from_second(1_000_000).expect("in range")
    }

    /// An autoscaler's state with recommendations and changes of size, each with its age in seconds.
    fn memory(recommended: &[(i64, i32)], rescaled: &[(i64, i32)]) -> Memory {
        let (mut memory, hour) = (Memory::default(), SignedDuration::from_hours(1));
        let ago = |seconds: i64| now() - SignedDuration::from_secs(seconds);
        for (age, replicas) in recommended {
            memory.recommend(*replicas, hour, ago(*age));
        }
        for (age, by) in rescaled {
            memory.rescale(*by, hour, ago(*age));
        }
        memory
    }

    /// The limited size and its reasons, for a recommendation between 1 and 20 replicas.
    fn limited(
        behavior: &Value,
        memory: &Memory,
        current: i32,
        wanted: i32,
    ) -> (i32, &'static str, &'static str) {
        let behavior: Option<HorizontalPodAutoscalerBehavior> =
            serde_json::from_value(behavior.clone()).expect("a behavior");
        let limits = Limits { behavior: behavior.as_ref(), min: 1, max: 20, current, memory, now: now() };
        let limited = limits.apply(wanted);
        assert_eq!(limited.is_limited, limited.scaling_limited != IN_RANGE);
        (limited.replicas, limited.able_to_scale.0, limited.scaling_limited.0)
    }

    #[test]
    fn without_behavior_a_target_at_most_doubles_and_shrinks_after_five_minutes() {
        let (none, new) = (Value::Null, memory(&[], &[]));
        let limited = |memory, current, wanted| limited(&none, memory, current, wanted);
        assert_eq!(limited(&new, 3, 3), (3, "ReadyForNewScale", "DesiredWithinRange"));
        assert_eq!(limited(&new, 1, 9), (4, "ReadyForNewScale", "ScaleUpLimit"));
        assert_eq!(limited(&new, 5, 11), (10, "ReadyForNewScale", "ScaleUpLimit"));
        assert_eq!(limited(&new, 15, 40), (20, "ReadyForNewScale", "TooManyReplicas"));
        assert_eq!(limited(&new, 3, 0), (1, "ReadyForNewScale", "TooFewReplicas"));
        let busy = memory(&[(301, 9), (299, 7), (10, 4)], &[]);
        assert_eq!(limited(&busy, 8, 2), (7, "ScaleDownStabilized", "DesiredWithinRange"));
    }

    #[test]
    fn each_scaling_direction_has_its_stabilization_window() {
        let policies = json!([{ "type": "Percent", "value": 1000, "periodSeconds": 15 }]);
        let behavior = json!({
            "scaleUp": { "stabilizationWindowSeconds": 60, "policies": policies },
            "scaleDown": { "stabilizationWindowSeconds": 120, "policies": policies },
        });
        let past = memory(&[(130, 18), (100, 9), (50, 6), (20, 8)], &[]);
        assert_eq!(limited(&behavior, &past, 5, 12), (6, "ScaleUpStabilized", "DesiredWithinRange"));
        assert_eq!(limited(&behavior, &past, 15, 2), (9, "ScaleDownStabilized", "DesiredWithinRange"));
        assert_eq!(limited(&behavior, &past, 7, 12).0, 7, "between both nothing changes");
    }

    #[test]
    fn scaling_policies_limit_the_change_within_their_period() {
        let rules = |select: &str| {
            let policies = json!([
                { "type": "Pods", "value": 4, "periodSeconds": 60 },
                { "type": "Percent", "value": 10, "periodSeconds": 60 },
            ]);
            json!({ "selectPolicy": select, "stabilizationWindowSeconds": 0, "policies": policies })
        };
        let both = |select| json!({ "scaleUp": rules(select), "scaleDown": rules(select) });
        let new = memory(&[], &[]);
        let size = |select, memory, current, wanted| limited(&both(select), memory, current, wanted).0;
        assert_eq!(
            [size("Max", &new, 10, 19), size("Min", &new, 10, 19), size("Disabled", &new, 10, 19)],
            [14, 11, 10]
        );
        assert_eq!(
            [size("Max", &new, 10, 1), size("Min", &new, 10, 1), size("Disabled", &new, 10, 1)],
            [6, 9, 10]
        );
        // 3 of the 4 allowed replicas were added recently. Older additions no longer count.
        let grown = memory(&[], &[(61, 5), (30, 3)]);
        assert_eq!(limited(&both("Max"), &grown, 10, 19), (11, "ReadyForNewScale", "ScaleUpLimit"));
        let grown = memory(&[], &[(30, 6)]);
        assert_eq!(size("Max", &grown, 10, 19), 10, "never down while up is wanted");
        let shrunk = memory(&[], &[(30, -4)]);
        assert_eq!(limited(&both("Max"), &shrunk, 10, 1), (10, "ReadyForNewScale", "ScaleDownLimit"));
        assert_eq!(limited(&both("Max"), &new, 3, 0), (1, "ReadyForNewScale", "TooFewReplicas"));
    }

    #[test]
    fn recommendations_are_kept_for_the_longest_window() {
        let behavior: HorizontalPodAutoscalerBehavior = serde_json::from_value(json!({
            "scaleUp": { "stabilizationWindowSeconds": 900 },
            "scaleDown": { "policies": [{ "type": "Pods", "value": 1, "periodSeconds": 1800 }] },
        }))
        .expect("a behavior");
        assert_eq!(horizons(None), (STABILIZATION, SignedDuration::ZERO));
        let minutes = SignedDuration::from_mins;
        assert_eq!(horizons(Some(&behavior)), (minutes(15), minutes(30)));
    }
}
