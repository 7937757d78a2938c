//! Calculates CPU and memory use from two readings of counters. Pure.

mod exposition;

use std::collections::HashMap;

use k8s_openapi::jiff::{SignedDuration, Timestamp};

pub use exposition::{Point, Reading};

/// Minimum age for a container's usage to be computed from its start time; before that, usage is mostly start-up work.
const MIN_AGE: SignedDuration = SignedDuration::from_secs(1);

/// CPU and memory in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Amounts {
    /// CPU time per second, in billionths of a CPU.
    pub cpu_nanocores: u64,
    /// The working set: memory in use, minus what the kernel can reclaim immediately.
    pub memory_bytes: u64,
}

/// A value measured over a window of time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Measured<T> {
    /// The end of the window.
    pub end: Timestamp,
    pub length: SignedDuration,
    pub value: T,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerUsage {
    pub name: String,
    pub amounts: Amounts,
}

/// The CPU and memory usage of all nodes and pods of a cluster.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Usages {
    nodes: HashMap<String, Measured<Amounts>>,
    /// By `namespace/name`.
    pods: HashMap<String, Measured<Vec<ContainerUsage>>>,
}

impl Usages {
    /// Computes usage between two scrapes, each keyed by node name. A node or container that is only in `later` is
    /// measured from its start time. If that is unknown it is omitted, and so is the container's pod.
    pub fn between(earlier: &HashMap<String, Reading>, later: &HashMap<String, Reading>) -> Self {
        let mut usages = Self::default();
        for (node, reading) in later {
            let before = earlier.get(node);
            if let Some(point) = &reading.node
                && let Some(usage) = usage(before.and_then(|before| before.node.as_ref()), point)
            {
                usages.nodes.insert(node.clone(), usage);
            }
            for (pod, containers) in &reading.pods {
                let before = before.and_then(|before| before.pods.get(pod));
                if let Some(usage) = pod_usage(before.map(Vec::as_slice), containers) {
                    usages.pods.insert(pod.clone(), usage);
                }
            }
        }
        usages
    }

    /// Fake usage for tests, by the pod's `namespace/name`.
    pub fn of_pods(pods: HashMap<String, Measured<Vec<ContainerUsage>>>) -> Self {
        Self { pods, ..Self::default() }
    }

    pub fn node(&self, name: &str) -> Option<&Measured<Amounts>> {
        self.nodes.get(name)
    }

    pub fn pod(&self, namespace: &str, name: &str) -> Option<&Measured<Vec<ContainerUsage>>> {
        self.pods.get(&format!("{namespace}/{name}"))
    }
}

/// The usage of a pod's containers; `None` if one has no metrics yet. The window is that of the container scraped
/// first.
fn pod_usage(
    before: Option<&[(String, Point)]>,
    containers: &[(String, Point)],
) -> Option<Measured<Vec<ContainerUsage>>> {
    let mut all = Vec::with_capacity(containers.len());
    let mut window: Option<(Timestamp, SignedDuration)> = None;
    for (name, point) in containers {
        let before = before.and_then(|before| before.iter().find(|(container, _)| container == name));
        let Measured { end, length, value } = usage(before.map(|(_, point)| point), point)?;
        if window.is_none_or(|(earliest, _)| end < earliest) {
            window = Some((end, length));
        }
        all.push(ContainerUsage { name: name.clone(), amounts: value });
    }
    let (end, length) = window?;
    Some(Measured { end, length, value: all })
}

/// The usage since `before`, or since the counters started if that is later.
fn usage(before: Option<&Point>, now: &Point) -> Option<Measured<Amounts>> {
    // The counters of a restarted container start from zero.
    let is_same = |before: &&Point| {
        before.taken_at < now.taken_at
            && before.cpu_nanos <= now.cpu_nanos
            && now.started_at.is_none_or(|started_at| started_at <= before.taken_at)
    };
    let (since, cpu_before) = match before.filter(is_same) {
        Some(before) => (before.taken_at, before.cpu_nanos),
        None => {
            let is_old_enough = |started_at: &Timestamp| now.taken_at.duration_since(*started_at) >= MIN_AGE;
            (now.started_at.filter(is_old_enough)?, 0)
        }
    };
    let length = now.taken_at.duration_since(since);
    let nanos = u128::try_from(length.as_nanos()).ok().filter(|nanos| *nanos > 0)?;
    let cpu = u128::from(now.cpu_nanos - cpu_before) * 1_000_000_000 / nanos;
    let cpu_nanocores = u64::try_from(cpu).unwrap_or(u64::MAX);
    Some(Measured {
        end: now.taken_at,
        length,
        value: Amounts { cpu_nanocores, memory_bytes: now.memory_bytes },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: i64) -> Timestamp {
        Timestamp::from_millisecond(1_700_000_000_000 + millis).expect("in range")
    }

    fn point(taken_at: i64, started_at: Option<i64>, cpu_nanos: u64) -> Point {
        Point { taken_at: at(taken_at), started_at: started_at.map(at), cpu_nanos, memory_bytes: 4096 }
    }

    /// CPU nanocores, and the window's length in milliseconds.
    fn rate(before: Option<Point>, now: Point) -> Option<(u64, i128)> {
        usage(before.as_ref(), &now).map(|usage| (usage.value.cpu_nanocores, usage.length.as_millis()))
    }

    #[test]
    fn the_cpu_rate_is_computed_from_two_readings() {
        let before = Some(point(0, None, 1_000_000_000));
        assert_eq!(rate(before, point(15_000, None, 4_000_000_000)), Some((200_000_000, 15_000)));
        assert_eq!(rate(before, point(1_500, None, 1_000_000_000)), Some((0, 1_500)));
        assert_eq!(rate(before, point(0, None, 4_000_000_000)), None, "the same moment twice");
        assert_eq!(rate(before, point(15_000, None, 1)), None, "a counter that fell");
        assert_eq!(rate(None, point(15_000, None, 1)), None);
    }

    #[test]
    fn the_cpu_rate_of_a_restarted_container_starts_at_its_start_time() {
        let before = Some(point(0, Some(-50_000), 1_000_000_000));
        assert_eq!(rate(before, point(15_000, Some(5_000), 2_000_000_000)), Some((200_000_000, 10_000)));
        assert_eq!(rate(None, point(15_000, Some(5_000), 2_000_000_000)), Some((200_000_000, 10_000)));
        assert_eq!(rate(None, point(15_000, Some(14_500), 2_000_000_000)), None, "too young");
        // The counter is higher, but it belongs to a restarted container.
        assert_eq!(rate(before, point(15_000, Some(14_500), 2_000_000_000)), None);
    }

    fn reading(node: u64, pods: &[(&str, &[(&str, u64)])], millis: i64) -> HashMap<String, Reading> {
        let pods = pods.iter().map(|(pod, containers)| {
            let points = containers.iter().map(|(name, cpu)| ((*name).to_owned(), point(millis, None, *cpu)));
            ((*pod).to_owned(), points.collect())
        });
        let reading =
            Reading { taken_at: at(millis), node: Some(point(millis, None, node)), pods: pods.collect() };
        [("n1".to_owned(), reading)].into()
    }

    #[test]
    fn a_pod_has_metrics_only_if_all_its_containers_have() {
        let earlier = reading(0, &[("shop/web", &[("a", 0), ("b", 0)]), ("shop/grown", &[("a", 0)])], 0);
        let later = reading(
            2_000_000_000,
            &[
                ("shop/web", &[("a", 10_000_000), ("b", 0)]),
                ("shop/grown", &[("a", 0), ("b", 0)]),
                ("shop/new", &[("a", 1)]),
            ],
            1_000,
        );
        let usages = Usages::between(&earlier, &later);
        assert_eq!(usages.node("n1").expect("known").value.cpu_nanocores, 2_000_000_000);
        let web = usages.pod("shop", "web").expect("known");
        let cpu: Vec<_> = web
            .value
            .iter()
            .map(|container| (container.name.as_str(), container.amounts.cpu_nanocores))
            .collect();
        assert_eq!(cpu, [("a", 10_000_000), ("b", 0)]);
        assert_eq!((web.end, web.length), (at(1_000), SignedDuration::from_secs(1)));
        assert_eq!((usages.pod("shop", "grown"), usages.pod("shop", "new")), (None, None));
        // A node without an earlier reading has figures only from the next round on.
        assert_eq!(Usages::between(&HashMap::new(), &later), Usages::default());
    }
}
