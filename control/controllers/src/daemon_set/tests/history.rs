use k8s_openapi::api::{
    apps::v1::{ControllerRevision, DaemonSet},
    core::v1::{Pod, PodTemplateSpec},
};
use naru_model::{Object, owner::controller_of};
use serde_json::json;

use super::{Fixture, key};
use crate::{
    revisions::template_of,
    testing::{named, template},
};

fn image_of(template: &PodTemplateSpec) -> String {
    template.spec.as_ref().unwrap().containers[0].image.clone().unwrap()
}

/// Number and image of each revision, in order.
fn revisions(fixture: &Fixture) -> Vec<(i64, String)> {
    let revisions = fixture.cluster.list::<ControllerRevision>();
    let describe = |revision: &std::sync::Arc<ControllerRevision>| {
        (revision.revision.unwrap(), image_of(&template_of(revision).unwrap()))
    };
    let mut revisions: Vec<_> = revisions.iter().map(describe).collect();
    revisions.sort();
    revisions
}

fn roll(fixture: &mut Fixture, image: &str) {
    fixture.edit_set(|spec| spec.template = template("logs", image));
    fixture.complete();
}

#[test]
fn each_daemon_set_template_has_a_revision_to_roll_back_to() {
    let mut fixture = Fixture::running(&["amber"]);
    let revision = fixture.cluster.list::<ControllerRevision>().remove(0);
    let hash = &revision.metadata.labels.as_ref().unwrap()["controller-revision-hash"];
    assert_eq!(revision.name(), format!("logs-{hash}"));
    assert_eq!(fixture.pod_on("amber").metadata.labels.as_ref().unwrap()["controller-revision-hash"], *hash);
    assert_eq!(controller_of(&revision.metadata).unwrap().kind, "DaemonSet");
    assert_eq!(revision.data.0.pointer("/spec/template/$patch"), Some(&json!("replace")));

    roll(&mut fixture, "logs:2");
    let expected = |revisions: &[(i64, &str)]| {
        revisions.iter().map(|(number, image)| (*number, (*image).to_owned())).collect::<Vec<_>>()
    };
    assert_eq!(revisions(&fixture), expected(&[(1, "logs:1"), (2, "logs:2")]));
    // A rollback creates no third revision, but gives the first one the next number.
    roll(&mut fixture, "logs:1");
    assert_eq!(revisions(&fixture), expected(&[(2, "logs:2"), (3, "logs:1")]));
}

#[test]
fn the_revision_history_limit_is_kept() {
    let mut fixture = Fixture::running(&["amber"]);
    fixture.edit_set(|spec| spec.revision_history_limit = Some(1));
    for image in ["logs:2", "logs:3", "logs:4"] {
        roll(&mut fixture, image);
    }
    let numbers: Vec<_> = revisions(&fixture).into_iter().map(|(number, _)| number).collect();
    assert_eq!(numbers, [3, 4]);
}

#[test]
fn a_revision_name_collision_is_counted_and_avoided() {
    let mut fixture = Fixture::new(&["amber"]);
    fixture.settle();
    let taken = fixture.cluster.list::<ControllerRevision>().remove(0).name().to_owned();
    let mut fixture = Fixture::new(&["amber"]);
    fixture.cluster.add(ControllerRevision { metadata: named(&taken), ..Default::default() });
    fixture.settle();
    assert_eq!(fixture.status().collision_count, Some(1));
    assert_eq!(fixture.cluster.list::<ControllerRevision>().len(), 2);
}

#[test]
fn a_recreated_daemon_set_adopts_pods_and_revisions() {
    let mut fixture = Fixture::running(&["amber", "birch"]);
    let before: Vec<_> = fixture.cluster.list::<Pod>().iter().map(|pod| pod.uid().to_owned()).collect();
    fixture.cluster.cache.remove(&key(), fixture.cluster.now);
    for pod in fixture.cluster.list::<Pod>() {
        fixture.cluster.edit::<Pod>("default", pod.name(), |pod| pod.metadata.owner_references = None);
    }
    for revision in fixture.cluster.list::<ControllerRevision>() {
        fixture.cluster.edit::<ControllerRevision>("default", revision.name(), |revision| {
            revision.metadata.owner_references = None;
        });
    }
    let set = fixture.cluster.add(super::set());
    fixture.complete();
    let pods = fixture.cluster.list::<Pod>();
    assert_eq!(pods.iter().map(|pod| pod.uid().to_owned()).collect::<Vec<_>>(), before);
    assert!(pods.iter().all(|pod| controller_of(&pod.metadata).unwrap().uid == set.uid()));
    assert_eq!(revisions(&fixture).len(), 1);
    assert_eq!(fixture.cluster.get::<DaemonSet>("default", "logs").uid(), set.uid());
}
