//! Computes replicas from metric values. Pure arithmetic, in thousandths of the measured unit.
//!
//! Pods without values, and pods that are starting, are counted in the way that makes the change smaller. If
//! they would turn it into the opposite, nothing changes.

use std::collections::BTreeMap;

use super::pods::Groups;

/// The largest relative differences from a target that are ignored.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Tolerances {
    pub down: f64,
    pub up: f64,
}

impl Tolerances {
    pub const DEFAULT: f64 = 0.1;

    fn covers(self, ratio: f64) -> bool {
        1.0 - self.down <= ratio && ratio <= 1.0 + self.up
    }
}

/// The autoscaler's target: the average usage per pod.
pub enum Aim<'a> {
    /// A percentage of the pods' requests.
    Percent { percent: i32, requests: &'a BTreeMap<String, i64> },
    /// An absolute amount.
    Amount(i64),
}

/// The pods' current usage, for the status.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Usage {
    pub ratio: f64,
    /// The usage as a percentage of the requests, if the target is a percentage.
    pub percent: Option<i32>,
    pub average: i64,
}

impl Aim<'_> {
    fn usage<'a>(&self, values: impl Iterator<Item = (&'a str, i64)>) -> Result<Usage, String> {
        let (mut total, mut requested, mut count) = (0_i128, 0_i128, 0_i128);
        for (pod, figure) in values {
            if let Self::Percent { requests, .. } = self {
                requested += i128::from(requests.get(pod).copied().unwrap_or_default());
            }
            total += i128::from(figure);
            count += 1;
        }
        let average = i64::try_from(total / count.max(1)).unwrap_or(i64::MAX);
        match self {
            Self::Amount(aim) => Ok(Usage { ratio: average as f64 / *aim as f64, percent: None, average }),
            Self::Percent { .. } if requested == 0 => Err("no metrics returned matched known pods".into()),
            Self::Percent { percent: aim, .. } => {
                let percent = i32::try_from(total * 100 / requested).unwrap_or(i32::MAX);
                Ok(Usage { ratio: f64::from(percent) / f64::from(*aim), percent: Some(percent), average })
            }
        }
    }

    /// The usage to assume for a pod with missing metrics when scaling down.
    fn at_least(&self, pod: &str) -> i64 {
        match self {
            Self::Amount(aim) => *aim,
            Self::Percent { percent, requests } => {
                let request = requests.get(pod).copied().unwrap_or_default();
                request.saturating_mul(i64::from(*percent).max(100)) / 100
            }
        }
    }
}

/// The replicas needed to reach the target usage, and the current usage.
///
/// # Errors
/// If the pods have no requests. The text is for the autoscaler's condition.
pub fn replicas(
    aim: &Aim<'_>,
    pods: &Groups<'_>,
    current: i32,
    tolerances: Tolerances,
) -> Result<(i32, Usage), String> {
    let known = || pods.ready.iter().copied();
    let usage = aim.usage(known())?;
    let (is_high, is_low) = (usage.ratio > 1.0, usage.ratio < 1.0);
    let starting = if is_high { &pods.unready[..] } else { &[] };
    if starting.is_empty() && pods.missing.is_empty() {
        let wanted = count(usage.ratio * pods.ready.len() as f64);
        return Ok((if tolerances.covers(usage.ratio) { current } else { wanted }, usage));
    }
    let missing = if is_high || is_low { &pods.missing[..] } else { &[] };
    let missing = missing.iter().map(|pod| (*pod, if is_low { aim.at_least(pod) } else { 0 }));
    let all = known().chain(missing).chain(starting.iter().map(|pod| (*pod, 0)));
    let all: Vec<_> = all.collect();
    let ratio = aim.usage(all.iter().copied())?.ratio;
    let wanted = count(ratio * all.len() as f64);
    let is_opposite_direction = (is_low && ratio > 1.0) || (is_high && ratio < 1.0);
    let is_contrary = (ratio < 1.0 && wanted > current) || (ratio > 1.0 && wanted < current);
    let stays = tolerances.covers(ratio) || is_opposite_direction || is_contrary;
    Ok((if stays { current } else { wanted }, usage))
}

/// The desired replicas for a Value target: a single metric, such as a queue's length, should equal `aim`.
pub fn replicas_for_whole(figure: i64, aim: i64, current: i32, ready: usize, tolerances: Tolerances) -> i32 {
    let ratio = figure as f64 / aim as f64;
    match current {
        0 => count(ratio),
        _ if tolerances.covers(ratio) => current,
        _ => count(ratio * ready as f64),
    }
}

/// The desired replicas for an AverageValue target of `aim` per replica, and the current value per replica.
pub fn replicas_for_share(figure: i64, aim: i64, current: i32, tolerances: Tolerances) -> (i32, i64) {
    let ratio = figure as f64 / (aim as f64 * f64::from(current));
    let wanted = if tolerances.covers(ratio) { current } else { count(figure as f64 / aim as f64) };
    (wanted, (figure as f64 / f64::from(current.max(1))).ceil() as i64)
}

/// Rounds up to whole replicas.
fn count(replicas: f64) -> i32 {
    replicas.ceil() as i32
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Tolerances = Tolerances { down: Tolerances::DEFAULT, up: Tolerances::DEFAULT };

    fn groups<'a>(ready: &[(&'a str, i64)], unready: &[&'a str], missing: &[&'a str]) -> Groups<'a> {
        Groups { ready: ready.to_vec(), unready: unready.to_vec(), missing: missing.to_vec() }
    }

    /// The proposed replicas for pods that request 1000 each.
    fn by_percent(percent: i32, pods: &Groups<'_>, current: i32) -> i32 {
        let names = ["a", "b", "c", "d", "e"];
        let requests = names.map(|name| (name.to_owned(), 1000)).into();
        replicas(&Aim::Percent { percent, requests: &requests }, pods, current, USUAL).expect("values").0
    }

    #[test]
    fn replicas_scale_with_the_metric_ratio_outside_the_tolerance() {
        let three = |figure| groups(&[("a", figure), ("b", figure), ("c", figure)], &[], &[]);
        for (figure, expected) in
            [(600, 3), (540, 3), (660, 3), (661, 3), (670, 4), (1200, 6), (530, 3), (300, 2), (0, 0)]
        {
            assert_eq!(by_percent(60, &three(figure), 3), expected, "{figure}");
        }
        let aim = Aim::Amount(100);
        let (wanted, usage) = replicas(&aim, &three(150), 3, USUAL).expect("values");
        assert_eq!((wanted, usage), (5, Usage { ratio: 1.5, percent: None, average: 150 }));
        let tolerant = Tolerances { down: 0.1, up: 0.6 };
        assert_eq!(replicas(&aim, &three(150), 3, tolerant).expect("values").0, 3);
    }

    #[test]
    fn pods_without_metrics_dampen_the_scaling() {
        // 2 of 4 pods use twice their target. The others may use nothing.
        assert_eq!(by_percent(50, &groups(&[("a", 1000), ("b", 1000)], &[], &["c", "d"]), 4), 4);
        assert_eq!(by_percent(50, &groups(&[("a", 1000), ("b", 1000), ("c", 1000)], &[], &["d"]), 4), 6);
        // 3 pods use a fifth. The fourth may use all of its request, or its target if that is more.
        assert_eq!(by_percent(50, &groups(&[("a", 100), ("b", 100), ("c", 100)], &[], &["d"]), 4), 3);
        assert_eq!(by_percent(200, &groups(&[("a", 400), ("b", 400), ("c", 400)], &[], &["d"]), 4), 2);
    }

    #[test]
    fn starting_pods_only_dampen_scaling_up() {
        assert_eq!(by_percent(50, &groups(&[("a", 1000)], &["b", "c"], &[]), 3), 3);
        assert_eq!(by_percent(30, &groups(&[("a", 1000), ("b", 1000)], &["c"], &[]), 3), 7);
        assert_eq!(by_percent(50, &groups(&[("a", 100), ("b", 100)], &["c"], &[]), 3), 1);
    }

    #[test]
    fn a_utilization_target_without_requests_is_an_error() {
        let (pods, requests) = (groups(&[("a", 1)], &[], &[]), BTreeMap::from([("a".to_owned(), 0)]));
        let error = replicas(&Aim::Percent { percent: 1, requests: &requests }, &pods, 1, USUAL);
        assert_eq!(error.expect_err("none"), "no metrics returned matched known pods");
    }

    #[test]
    fn an_object_metric_counts_for_all_ready_pods() {
        let whole = |figure, current, ready| replicas_for_whole(figure, 100, current, ready, USUAL);
        assert_eq!([whole(105, 3, 3), whole(200, 3, 3), whole(200, 3, 1), whole(50, 4, 4)], [3, 6, 2, 2]);
        // No pod is ready.
        assert_eq!([whole(0, 0, 0), whole(1, 0, 0), whole(250, 0, 0)], [0, 1, 3]);
        let share = |figure, current| replicas_for_share(figure, 100, current, USUAL);
        assert_eq!([share(310, 3), share(950, 3), share(0, 3)], [(3, 104), (10, 317), (0, 0)]);
        assert_eq!([share(0, 0), share(250, 0)], [(0, 0), (3, 250)]);
    }
}
