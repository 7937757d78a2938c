use std::sync::Arc;

use k8s_openapi::{
    api::{
        apps::v1::{StatefulSet, StatefulSetPersistentVolumeClaimRetentionPolicy},
        core::v1::{PersistentVolumeClaim, PersistentVolumeClaimSpec, Pod},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use naru_model::{
    Object,
    owner::{controller_of, controller_reference},
};

use super::{CONTROLLER, cluster, complete, edit, key, pods, running, set};
use crate::{
    framework::{Change, Controller, key_of},
    testing::{SimulatedCluster, labels, named},
};

/// A set whose pods each have a claim for the volume `data`.
fn with_claims(replicas: i32, when_deleted: &str, when_scaled: &str) -> StatefulSet {
    let mut set = set(replicas);
    set.spec.volume_claim_templates = Some(vec![PersistentVolumeClaim {
        metadata: ObjectMeta { namespace: None, labels: Some(labels("tier", "slow")), ..named("data") },
        spec: Some(PersistentVolumeClaimSpec {
            access_modes: Some(vec!["ReadWriteOnce".into()]),
            ..Default::default()
        }),
        status: None,
    }]);
    set.spec.persistent_volume_claim_retention_policy =
        Some(StatefulSetPersistentVolumeClaimRetentionPolicy {
            when_deleted: Some(when_deleted.into()),
            when_scaled: Some(when_scaled.into()),
        });
    set
}

/// The claims, each with the kind and name of its owner.
fn claims(cluster: &SimulatedCluster) -> Vec<String> {
    let describe = |claim: &Arc<PersistentVolumeClaim>| {
        let owner = controller_of(&claim.metadata);
        let owner = owner.map_or_else(String::new, |owner| format!(" of {} {}", owner.kind, owner.name));
        format!("{}{owner}", claim.name())
    };
    cluster.list::<PersistentVolumeClaim>().iter().map(describe).collect()
}

#[test]
fn volume_claims_are_created_before_their_pod() {
    let mut cluster = cluster(with_claims(1, "Retain", "Retain"));
    cluster.settle(&CONTROLLER, &key());
    assert_eq!(claims(&cluster), ["data-db-0"]);
    let claim = cluster.list::<PersistentVolumeClaim>().remove(0);
    let claim_labels = claim.metadata.labels.as_ref().unwrap();
    assert_eq!((claim_labels["tier"].as_str(), claim_labels["app"].as_str()), ("slow", "db"));
    let pod = cluster.get::<Pod>("default", "db-0");
    let volume = pod.spec.as_ref().unwrap().volumes.as_ref().unwrap()[0].clone();
    assert_eq!(volume.name, "data");
    assert_eq!(volume.persistent_volume_claim.unwrap().claim_name, "data-db-0");
    let messages: Vec<_> = cluster.events.iter().map(|(_, message)| message.as_str()).collect();
    assert_eq!(
        messages,
        [
            "create Claim data-db-0 Pod db-0 in StatefulSet db success",
            "create Pod db-0 in StatefulSet db successful"
        ]
    );
}

#[test]
fn claims_have_the_owners_that_their_template_names() {
    let mut set = with_claims(1, "Retain", "Retain");
    let mut cluster = SimulatedCluster::default();
    let keeper = cluster.add(super::pod("keeper", "other"));
    let template = &mut set.spec.volume_claim_templates.as_mut().unwrap()[0];
    template.metadata.owner_references = Some(vec![controller_reference(&*keeper)]);
    cluster.add(set);
    complete(&mut cluster);
    assert_eq!(claims(&cluster), ["data-db-0 of Pod keeper"]);
}

#[test]
fn volume_claims_are_kept_and_reused_by_later_pods() {
    let mut cluster = running(with_claims(2, "Retain", "Retain"));
    let before = cluster.list::<PersistentVolumeClaim>()[1].uid().to_owned();
    for replicas in [1, 2] {
        edit(&mut cluster, |spec| spec.replicas = Some(replicas));
        complete(&mut cluster);
        assert_eq!(claims(&cluster), ["data-db-0", "data-db-1"]);
    }
    assert_eq!(cluster.list::<PersistentVolumeClaim>()[1].uid(), before);
}

#[test]
fn a_missing_claim_of_a_pending_pod_is_recreated() {
    let mut cluster = cluster(with_claims(1, "Retain", "Retain"));
    cluster.settle(&CONTROLLER, &key());
    cluster.cache.remove(&key_of::<PersistentVolumeClaim>("default", "data-db-0"), cluster.now);
    cluster.settle(&CONTROLLER, &key());
    assert_eq!(claims(&cluster), ["data-db-0"]);
}

#[test]
fn the_retention_policy_decides_whether_set_or_pod_owns_a_claim() {
    for (when_deleted, when_scaled, stays, goes) in [
        ("Retain", "Retain", "", ""),
        ("Delete", "Retain", " of StatefulSet db", " of StatefulSet db"),
        ("Retain", "Delete", "", " of Pod db-1"),
        ("Delete", "Delete", " of StatefulSet db", " of Pod db-1"),
    ] {
        let mut cluster = running(with_claims(2, when_deleted, when_scaled));
        assert_eq!(claims(&cluster), [format!("data-db-0{stays}"), format!("data-db-1{stays}")]);
        edit(&mut cluster, |spec| spec.replicas = Some(1));
        cluster.settle(&CONTROLLER, &key());
        assert_eq!(claims(&cluster), [format!("data-db-0{stays}"), format!("data-db-1{goes}")]);
        assert_eq!(pods(&cluster), ["db-0 db:1", "(db-1 db:1)"]);
    }
}

#[test]
fn with_policy_delete_claims_are_owned_by_the_set_before_pods_are_ready() {
    let mut cluster = cluster(with_claims(1, "Delete", "Retain"));
    cluster.settle(&CONTROLLER, &key());
    assert_eq!(claims(&cluster), ["data-db-0 of StatefulSet db"]);
}

#[test]
fn only_created_deleted_or_reowned_claims_wake_a_stateful_set() {
    let mut cluster = running(with_claims(1, "Retain", "Retain"));
    let keeper = cluster.add(super::pod("keeper", "other"));
    let claim = key_of::<PersistentVolumeClaim>("default", "data-db-0");
    let before = cluster.cache.entry(&claim).unwrap().clone();
    cluster.edit::<PersistentVolumeClaim>("default", "data-db-0", |claim| {
        claim.metadata.owner_references = Some(vec![controller_reference(&*keeper)]);
    });
    let after = cluster.cache.entry(&claim).unwrap().clone();
    for (entry, previous, is_deleted, is_concerned) in [
        (&before, None, false, true),
        (&before, Some(&before), false, false),
        (&after, Some(&before), false, true),
        (&after, Some(&after), true, true),
    ] {
        let mut keys = Vec::new();
        let change = Change { entry, previous, is_deleted };
        CONTROLLER.concerns(&change, &cluster.cache, &mut |key| keys.push(key));
        assert_eq!(keys, if is_concerned { vec![key()] } else { vec![] });
    }
}

#[test]
fn a_new_pod_waits_for_the_deletion_of_the_previous_claim() {
    let mut cluster = running(with_claims(2, "Retain", "Delete"));
    edit(&mut cluster, |spec| spec.replicas = Some(1));
    cluster.settle(&CONTROLLER, &key());
    cluster.finish_pods();
    edit(&mut cluster, |spec| spec.replicas = Some(2));
    cluster.settle(&CONTROLLER, &key());
    assert_eq!(pods(&cluster), ["db-0 db:1"]);
    // Simulates the garbage collector, which finds that the owner is gone.
    cluster.cache.remove(&key_of::<PersistentVolumeClaim>("default", "data-db-1"), cluster.now);
    complete(&mut cluster);
    assert_eq!(pods(&cluster), ["db-0 db:1", "db-1 db:1"]);
    assert_eq!(claims(&cluster), ["data-db-0", "data-db-1"]);
}

#[test]
fn a_pod_that_waits_for_the_deletion_of_its_old_claim_is_reported() {
    let mut cluster = running(with_claims(1, "Retain", "Retain"));
    cluster.edit::<PersistentVolumeClaim>("default", "data-db-0", |claim| {
        claim.metadata.finalizers = Some(vec!["kubernetes.io/pvc-protection".into()]);
    });
    cluster.delete(&key_of::<PersistentVolumeClaim>("default", "data-db-0"), &Default::default());
    cluster.delete(&key_of::<Pod>("default", "db-0"), &Default::default());
    cluster.finish_pods();
    cluster.events.clear();
    cluster.reconcile(&CONTROLLER, &key());
    assert_eq!(pods(&cluster), [] as [&str; 0]);
    let message = "create Pod db-0 in StatefulSet db failed error: pvc data-db-0 is being deleted";
    assert_eq!(cluster.events, [("FailedCreate".to_owned(), message.to_owned())]);
}

#[test]
fn claims_with_another_controller_are_left_alone() {
    let mut cluster = running(with_claims(1, "Retain", "Retain"));
    let keeper = cluster.add(super::pod("keeper", "other"));
    cluster.edit::<PersistentVolumeClaim>("default", "data-db-0", |claim| {
        claim.metadata.owner_references = Some(vec![controller_reference(&*keeper)]);
    });
    edit(&mut cluster, |spec| {
        let policy = spec.persistent_volume_claim_retention_policy.get_or_insert_default();
        policy.when_deleted = Some("Delete".into());
    });
    complete(&mut cluster);
    assert_eq!(claims(&cluster), ["data-db-0 of Pod keeper"]);
}
