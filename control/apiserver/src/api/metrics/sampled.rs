//! The metrics whose values are kept elsewhere. Each scrape registers them anew, so the series of a deleted object vanish
//! with it.

use std::{collections::BTreeMap, sync::Arc};

use naru_model::version::Build;
use naru_store::{Scope, Store};
use prometheus_client::{
    metrics::{
        counter::Counter,
        family::Family,
        gauge::{ConstGauge, Gauge},
    },
    registry::Registry,
};

use crate::{
    api::{aggregation::Remote, health},
    fairness::LevelLoad,
};

type Labels = Vec<(&'static str, String)>;

pub fn build(registry: &mut Registry, build: &Build) {
    let version = health::version(build);
    let labels = [
        ("build_date", "buildDate"),
        ("compiler", "compiler"),
        ("git_commit", "gitCommit"),
        ("git_tree_state", "gitTreeState"),
        ("git_version", "gitVersion"),
        ("major", "major"),
        ("minor", "minor"),
        ("platform", "platform"),
    ];
    let labels = labels.map(|(label, field)| (label, version[field].as_str().unwrap_or_default().into()));
    gauges(registry, "kubernetes_build_info", "The version, in labels", [(labels.into(), 1)]);
}

pub fn store<'a>(registry: &mut Registry, store: &Store, resources: impl Iterator<Item = &'a str>) {
    let snapshot = store.snapshot();
    let counts = resources
        .map(|resource| (vec![("resource", resource.into())], snapshot.count(&Scope::all(resource)) as i64));
    gauges(registry, "apiserver_storage_objects", "Objects that are stored", counts);
    let revision = ConstGauge::new(snapshot.revision().0);
    registry.register("naru_store_revision", "The newest revision of the store", revision);
}

/// The metrics of API Priority and Fairness.
pub fn levels(registry: &mut Registry, levels: &[LevelLoad]) {
    let mut gauge = |name, help, value: fn(&LevelLoad) -> u32| {
        let values =
            levels.iter().map(|level| (vec![("priority_level", level.name.clone())], value(level).into()));
        gauges(registry, &format!("apiserver_flowcontrol_{name}"), help, values);
    };
    gauge("nominal_limit_seats", "Seats of the level while none are lent", |level| level.nominal_seats);
    gauge("current_limit_seats", "Seats of the level at this moment", |level| level.now.limit);
    gauge("current_executing_seats", "Seats that are in use", |level| level.now.seats_in_use);
    gauge("current_inqueue_requests", "Requests that wait for a seat", |level| level.now.waiting);
    let (mut dispatched, mut rejected) = (Vec::new(), Vec::new());
    for level in levels {
        for (schema, counts) in &level.counts {
            let labels = vec![("flow_schema", schema.clone()), ("priority_level", level.name.clone())];
            for (reason, count) in counts.rejected() {
                rejected.push(([&[("reason", reason.to_owned())], &labels[..]].concat(), count));
            }
            dispatched.push((labels, counts.dispatched()));
        }
    }
    counters(registry, "apiserver_flowcontrol_dispatched_requests", "Requests that found a seat", dispatched);
    counters(registry, "apiserver_flowcontrol_rejected_requests", "Requests that found no seat", rejected);
}

pub fn api_services(registry: &mut Registry, remotes: &[Arc<Remote>]) {
    let states =
        remotes.iter().map(|remote| (vec![("name", remote.name.clone())], remote.resources.is_err().into()));
    gauges(
        registry,
        "aggregator_unavailable_apiservice",
        "Whether an aggregated API server is unavailable",
        states,
    );
    let outages = remotes.iter().flat_map(|remote| {
        let labels = |reason: &str| vec![("name", remote.name.clone()), ("reason", reason.into())];
        remote.outages.iter().map(move |(reason, count)| (labels(reason), i64::from(*count)))
    });
    // Kubernetes gives this counter the name of the gauge, which OpenMetrics does not allow. So it is declared as a gauge.
    let help = "Times that an aggregated API server became unavailable";
    gauges(registry, "aggregator_unavailable_apiservice_total", help, outages);
}

pub fn task_failures(registry: &mut Registry, failures: BTreeMap<String, u64>) {
    let help = "Panics and early exits of the server's long-running tasks, which were started again";
    let failures = failures.into_iter().map(|(task, count)| (vec![("task", task)], count));
    counters(registry, "naru_task_failures", help, failures);
}

fn gauges(registry: &mut Registry, name: &str, help: &str, values: impl IntoIterator<Item = (Labels, i64)>) {
    let family = Family::<Labels, Gauge>::default();
    for (labels, value) in values {
        family.get_or_create(&labels).set(value);
    }
    registry.register(name, help, family);
}

fn counters(
    registry: &mut Registry,
    name: &str,
    help: &str,
    values: impl IntoIterator<Item = (Labels, u64)>,
) {
    let family = Family::<Labels, Counter>::default();
    for (labels, value) in values {
        family.get_or_create(&labels).inc_by(value);
    }
    registry.register(name, help, family);
}

#[cfg(test)]
mod tests {
    use super::{
        super::{Format, page},
        *,
    };
    use crate::fairness::{Counts, Load};

    #[test]
    fn levels_objects_and_failures_have_their_series() {
        let mut registry = Registry::default();
        let now = Load { seats_in_use: 3, waiting: 2, limit: 5 };
        let counts = [("nodes".to_owned(), Arc::<Counts>::default())].into();
        levels(&mut registry, &[LevelLoad { name: "system".into(), nominal_seats: 4, now, counts }]);
        store(&mut registry, &Store::in_memory(), ["pods"].into_iter());
        task_failures(&mut registry, [("scheduler".to_owned(), 2)].into());
        let page = page(&[&registry], Format::OpenMetrics);
        for line in [
            r#"apiserver_flowcontrol_nominal_limit_seats{priority_level="system"} 4"#,
            r#"apiserver_flowcontrol_current_inqueue_requests{priority_level="system"} 2"#,
            r#"apiserver_flowcontrol_dispatched_requests_total{flow_schema="nodes",priority_level="system"} 0"#,
            r#"apiserver_flowcontrol_rejected_requests_total{reason="queue-full",flow_schema="nodes",priority_level="system"} 0"#,
            r#"apiserver_storage_objects{resource="pods"} 0"#,
            r#"naru_task_failures_total{task="scheduler"} 2"#,
        ] {
            assert!(page.lines().any(|actual| actual == line), "{line} in {page}");
        }
    }
}
