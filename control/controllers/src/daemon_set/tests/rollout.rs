use k8s_openapi::{
    api::{
        apps::v1::{DaemonSetUpdateStrategy, RollingUpdateDaemonSet},
        core::v1::Pod,
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use naru_model::{Object, pod::is_ready};

use super::{Fixture, image, key};
use crate::{framework::key_of, testing::template};

const NODES: [&str; 4] = ["amber", "birch", "cedar", "dogwood"];

fn rolling(max_unavailable: i32, max_surge: i32) -> DaemonSetUpdateStrategy {
    DaemonSetUpdateStrategy {
        type_: Some("RollingUpdate".into()),
        rolling_update: Some(RollingUpdateDaemonSet {
            max_unavailable: Some(IntOrString::Int(max_unavailable)),
            max_surge: Some(IntOrString::Int(max_surge)),
        }),
    }
}

/// A running set whose template was just changed.
fn updated(strategy: DaemonSetUpdateStrategy) -> Fixture {
    let mut fixture = Fixture::running(&NODES);
    fixture.edit_set(|spec| {
        spec.update_strategy = Some(strategy);
        spec.template = template("logs", "logs:2");
    });
    fixture
}

/// The lowest number of ready pods and the highest number of pods during the rollout.
fn watch(fixture: &mut Fixture) -> (usize, usize) {
    let (mut fewest, mut most) = (usize::MAX, 0);
    for _ in 0..100 {
        let is_busy = !fixture.cluster.reconcile(&fixture.controller, &key()).is_nothing();
        let pods = fixture.cluster.list::<Pod>();
        let staying = pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none());
        fewest = fewest.min(staying.clone().filter(|pod| is_ready(pod)).count());
        most = most.max(staying.count());
        if !is_busy {
            return (fewest, most);
        }
        fixture.bind();
        fixture.cluster.finish_pods();
        // The controller runs more often than the kubelets.
        fixture.cluster.reconcile(&fixture.controller, &key());
        fixture.bind();
        fixture.cluster.reconcile(&fixture.controller, &key());
        fixture.cluster.make_all_ready();
    }
    panic!("the rollout does not complete: {:?}", fixture.pods());
}

fn images(fixture: &Fixture) -> Vec<String> {
    fixture.pods().into_iter().map(|(_, image)| image).collect()
}

#[test]
fn a_rollout_keeps_max_unavailable_nodes_without_ready_pod() {
    for (max_unavailable, fewest) in [(1, 3), (3, 1)] {
        let mut fixture = updated(rolling(max_unavailable, 0));
        assert_eq!(watch(&mut fixture), (fewest, 4));
        assert_eq!(images(&fixture), ["logs:2"; 4]);
        assert_eq!(fixture.status().updated_number_scheduled, Some(4));
    }
}

#[test]
fn with_a_surge_every_node_keeps_a_ready_pod() {
    let mut fixture = updated(rolling(0, 2));
    assert_eq!(watch(&mut fixture), (4, 6));
    assert_eq!(images(&fixture), ["logs:2"; 4]);
}

#[test]
fn a_broken_template_stops_after_max_unavailable_and_its_pods_are_replaced_first() {
    let mut fixture = updated(rolling(1, 0));
    for _ in 0..10 {
        fixture.cluster.reconcile(&fixture.controller, &key());
        fixture.bind();
        fixture.cluster.finish_pods();
    }
    assert_eq!(images(&fixture).iter().filter(|image| *image == "logs:2").count(), 1);
    fixture.edit_set(|spec| spec.template = template("logs", "logs:3"));
    fixture.settle();
    fixture.cluster.finish_pods();
    fixture.settle();
    assert_eq!(images(&fixture).iter().filter(|image| *image == "logs:1").count(), 3);
    assert_eq!(images(&fixture).iter().filter(|image| *image == "logs:3").count(), 1);
}

#[test]
fn with_on_delete_only_deleted_pods_get_the_new_template() {
    let mut fixture =
        updated(DaemonSetUpdateStrategy { type_: Some("OnDelete".into()), rolling_update: None });
    fixture.complete();
    assert_eq!(images(&fixture), ["logs:1"; 4]);
    let name = fixture.pod_on("cedar").name().to_owned();
    fixture.cluster.delete(&key_of::<Pod>("default", &name), &Default::default());
    fixture.complete();
    assert_eq!(image(&fixture.pod_on("cedar")), "logs:2");
    assert_eq!(fixture.status().updated_number_scheduled, Some(1));
}

#[test]
fn daemon_pods_count_as_available_after_min_ready_seconds() {
    let mut fixture = Fixture::running(&NODES);
    fixture.edit_set(|spec| {
        spec.min_ready_seconds = Some(30);
        spec.update_strategy = Some(rolling(1, 0));
        spec.template = template("logs", "logs:2");
    });
    fixture.cluster.advance(60);
    fixture.settle();
    fixture.cluster.finish_pods();
    fixture.settle();
    fixture.bind();
    fixture.cluster.make_all_ready();
    fixture.settle();
    assert_eq!(images(&fixture).iter().filter(|image| *image == "logs:2").count(), 1);
    assert_eq!(fixture.status().number_available, Some(3));
    let plan = fixture.cluster.plan(&fixture.controller, &key());
    assert_eq!(plan.again.map(|wait| wait.as_secs()), Some(30));
    fixture.cluster.advance(30);
    assert!(!fixture.cluster.reconcile(&fixture.controller, &key()).is_nothing(), "the next one goes");
}
