use k8s_openapi::api::{
    apps::v1::{ControllerRevision, StatefulSetUpdateStrategy},
    core::v1::Pod,
};
use naru_model::Object;

use super::{CONTROLLER, complete, edit, key, parallel, pods, rolling, running, set, status};
use crate::{
    framework::key_of,
    testing::{SimulatedCluster, template},
};

fn roll(cluster: &mut SimulatedCluster, image: &str) {
    edit(cluster, |spec| spec.template = template("db", image));
    cluster.settle(&CONTROLLER, &key());
}

#[test]
fn a_new_template_replaces_the_highest_ordinal_first() {
    let mut cluster = running(set(3));
    let first = status(&cluster).current_revision;
    roll(&mut cluster, "db:2");
    assert_eq!(pods(&cluster), ["db-0 db:1", "db-1 db:1", "(db-2 db:1)"]);
    cluster.finish_pods();
    cluster.settle(&CONTROLLER, &key());
    assert_eq!(pods(&cluster), ["db-0 db:1", "db-1 db:1", "db-2 db:2"], "it has to be ready first");
    let half = status(&cluster);
    assert_eq!((half.current_revision.clone(), half.current_replicas), (first, Some(2)));
    assert_ne!(half.update_revision, half.current_revision);
    assert_eq!(half.updated_replicas, Some(1));

    complete(&mut cluster);
    assert_eq!(pods(&cluster), ["db-0 db:2", "db-1 db:2", "db-2 db:2"]);
    let done = status(&cluster);
    assert_eq!(done.current_revision, half.update_revision);
    assert_eq!((done.current_replicas, done.updated_replicas), (Some(3), Some(3)));
}

#[test]
fn recreated_pods_below_the_partition_keep_the_old_template() {
    let mut cluster = running(set(3));
    edit(&mut cluster, |spec| spec.update_strategy = Some(rolling(2, 1)));
    roll(&mut cluster, "db:2");
    complete(&mut cluster);
    assert_eq!(pods(&cluster), ["db-0 db:1", "db-1 db:1", "db-2 db:2"]);
    for name in ["db-0", "db-2"] {
        cluster.delete(&key_of::<Pod>("default", name), &Default::default());
    }
    complete(&mut cluster);
    assert_eq!(pods(&cluster), ["db-0 db:1", "db-1 db:1", "db-2 db:2"]);
    edit(&mut cluster, |spec| spec.update_strategy = Some(rolling(0, 1)));
    complete(&mut cluster);
    assert_eq!(pods(&cluster), ["db-0 db:2", "db-1 db:2", "db-2 db:2"]);
}

/// A strategy with only the type, as in most Helm charts.
fn without_partition() -> StatefulSetUpdateStrategy {
    StatefulSetUpdateStrategy { type_: Some("RollingUpdate".into()), rolling_update: None }
}

#[test]
fn during_a_rollout_recreated_pods_keep_the_old_template_until_their_turn() {
    let mut cluster = running(set(4));
    edit(&mut cluster, |spec| spec.update_strategy = Some(without_partition()));
    roll(&mut cluster, "db:2");
    cluster.finish_pods();
    cluster.settle(&CONTROLLER, &key());
    assert_eq!(pods(&cluster), ["db-0 db:1", "db-1 db:1", "db-2 db:1", "db-3 db:2"]);
    cluster.delete(&key_of::<Pod>("default", "db-1"), &Default::default());
    cluster.finish_pods();
    cluster.settle(&CONTROLLER, &key());
    assert_eq!(pods(&cluster), ["db-0 db:1", "db-1 db:1", "db-2 db:1", "db-3 db:2"]);
    complete(&mut cluster);
    assert_eq!(pods(&cluster), ["db-0 db:2", "db-1 db:2", "db-2 db:2", "db-3 db:2"]);
}

#[test]
fn deleted_pods_are_recreated_with_the_new_template() {
    let mut cluster = running(set(2));
    edit(&mut cluster, |spec| spec.update_strategy = Some(without_partition()));
    cluster.pods_terminate_slowly = false;
    roll(&mut cluster, "db:2");
    assert_eq!(pods(&cluster), ["db-0 db:1", "db-1 db:2"]);
}

#[test]
fn an_unready_pod_of_a_parallel_set_is_updated_first() {
    let mut cluster = running(parallel(3));
    edit(&mut cluster, |spec| spec.update_strategy = Some(without_partition()));
    cluster.set_ready("default", "db-0", false);
    roll(&mut cluster, "db:2");
    cluster.finish_pods();
    cluster.settle(&CONTROLLER, &key());
    assert_eq!(pods(&cluster), ["db-0 db:2", "db-1 db:1", "db-2 db:1"]);
}

#[test]
fn max_unavailable_allows_several_pods_to_be_updated_at_once() {
    let mut cluster = running(set(4));
    edit(&mut cluster, |spec| spec.update_strategy = Some(rolling(0, 3)));
    roll(&mut cluster, "db:2");
    assert_eq!(pods(&cluster), ["db-0 db:1", "(db-1 db:1)", "(db-2 db:1)", "(db-3 db:1)"]);
}

#[test]
fn a_parallel_stateful_set_replaces_broken_pods_at_once() {
    let mut cluster = running(parallel(3));
    cluster.set_ready("default", "db-0", false);
    roll(&mut cluster, "db:2");
    assert_eq!(pods(&cluster), ["(db-0 db:1)", "db-1 db:1", "db-2 db:1"], "the others have to wait");
    complete(&mut cluster);
    assert_eq!(pods(&cluster), ["db-0 db:2", "db-1 db:2", "db-2 db:2"]);
}

#[test]
fn an_ordered_stateful_set_waits_for_broken_pods() {
    let mut cluster = running(set(2));
    roll(&mut cluster, "broken");
    cluster.finish_pods();
    cluster.settle(&CONTROLLER, &key());
    roll(&mut cluster, "db:3");
    assert_eq!(pods(&cluster), ["db-0 db:1", "db-1 broken"]);
    // A user deletes the pod.
    cluster.delete(&key_of::<Pod>("default", "db-1"), &Default::default());
    complete(&mut cluster);
    assert_eq!(pods(&cluster), ["db-0 db:3", "db-1 db:3"]);
}

#[test]
fn with_on_delete_a_stateful_set_replaces_no_pods_itself() {
    let mut cluster = running(set(2));
    edit(&mut cluster, |spec| {
        spec.update_strategy =
            Some(StatefulSetUpdateStrategy { type_: Some("OnDelete".into()), rolling_update: None });
    });
    roll(&mut cluster, "db:2");
    complete(&mut cluster);
    assert_eq!(pods(&cluster), ["db-0 db:1", "db-1 db:1"]);
    cluster.delete(&key_of::<Pod>("default", "db-0"), &Default::default());
    complete(&mut cluster);
    assert_eq!(pods(&cluster), ["db-0 db:2", "db-1 db:1"]);
}

#[test]
fn a_stateful_rollout_respects_min_ready_seconds() {
    let mut slow = set(2);
    slow.spec.min_ready_seconds = Some(10);
    let mut cluster = super::cluster(slow);
    cluster.settle(&CONTROLLER, &key());
    cluster.make_all_ready();
    cluster.settle(&CONTROLLER, &key());
    assert_eq!(pods(&cluster).len(), 1);
    assert_eq!((status(&cluster).ready_replicas, status(&cluster).available_replicas), (Some(1), Some(0)));
    assert_eq!(cluster.plan(&CONTROLLER, &key()).again.map(|wait| wait.as_secs()), Some(10));
    cluster.advance(10);
    cluster.settle(&CONTROLLER, &key());
    assert_eq!(pods(&cluster).len(), 2);
}

#[test]
fn unused_revisions_beyond_the_history_limit_are_deleted() {
    let mut cluster = running(set(1));
    edit(&mut cluster, |spec| spec.revision_history_limit = Some(0));
    roll(&mut cluster, "db:2");
    assert_eq!(cluster.list::<ControllerRevision>().len(), 2, "the old one is still in use");
    complete(&mut cluster);
    let left = cluster.list::<ControllerRevision>();
    assert_eq!(left.iter().map(|revision| revision.revision).collect::<Vec<_>>(), [Some(2)]);
}

#[test]
fn a_deleted_controller_revision_is_restored_without_restarting_pods() {
    let mut cluster = running(set(2));
    let uids = |cluster: &SimulatedCluster| {
        cluster.list::<Pod>().iter().map(|pod| pod.uid().to_owned()).collect::<Vec<_>>()
    };
    let before = uids(&cluster);
    let revision = cluster.list::<ControllerRevision>().remove(0);
    cluster.cache.remove(&key_of::<ControllerRevision>("default", revision.name()), cluster.now);
    complete(&mut cluster);
    assert_eq!(uids(&cluster), before);
    assert_eq!(cluster.list::<ControllerRevision>()[0].name(), revision.name());
}
