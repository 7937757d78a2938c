//! Leases: the current holder of a lock, and when it was renewed. Each node agent has one as its heartbeat.

use k8s_openapi::{
    api::coordination::v1::{Lease, LeaseSpec},
    jiff::Timestamp,
};
use naru_model::{
    ResourceInfo,
    validation::{FieldErrors, Path},
};
use serde_json::Value;

use super::{
    Behavior, Column, Kind,
    kind::Context,
    podspec::{OrEmpty, check},
    table,
};

pub struct Leases;

static RESOURCE: ResourceInfo =
    ResourceInfo { group: "coordination.k8s.io", ..ResourceInfo::core("Lease", "leases", "lease", &[]) };

const COLUMNS: &[Column] = &[
    table::NAME,
    table::column(
        "Holder",
        "string",
        0,
        "holderIdentity contains the identity of the holder of a current lease. If Coordinated Leader Election is used, the holder identity must be equal to the elected LeaseCandidate.metadata.name field.",
    ),
    table::AGE,
];

impl Kind for Leases {
    type Object = Lease;

    fn resource(&self) -> &'static ResourceInfo {
        &RESOURCE
    }

    fn behavior(&self) -> Behavior {
        Behavior { has_generation: false, allows_create_on_update: true, ..Behavior::default() }
    }

    fn default(&self, lease: &mut Lease) {
        lease.spec.get_or_insert_default();
    }

    fn prepare_create(&self, lease: &mut Lease, _context: &Context<'_>) {
        drop_disabled(lease, None);
    }

    fn prepare_update(&self, new: &mut Lease, old: &Lease, _context: &Context<'_>) {
        drop_disabled(new, old.spec.as_ref());
    }

    fn validate(&self, lease: &Lease, errors: &mut FieldErrors) {
        let Some(spec) = &lease.spec else { return };
        let path = Path::new("spec");
        if let Some(seconds) = spec.lease_duration_seconds.filter(|seconds| *seconds <= 0) {
            errors.invalid(&path.child("leaseDurationSeconds"), seconds, "must be greater than 0");
        }
        if let Some(count) = spec.lease_transitions {
            check::not_negative(count.into(), &path.child("leaseTransitions"), errors);
        }
        let has_strategy = spec.strategy.as_ref().is_some_and(|strategy| !strategy.is_empty());
        if spec.preferred_holder.as_ref().is_some_and(|holder| !holder.is_empty()) && !has_strategy {
            let detail = "may only be specified if `strategy` is defined";
            errors.forbidden(&path.child("preferredHolder"), detail);
        }
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn row(&self, lease: &Lease, now: Timestamp) -> Vec<Value> {
        let holder = lease.spec.as_ref().map(|spec| spec.holder_identity.or_empty()).unwrap_or_default();
        vec![table::name(&lease.metadata), holder.into(), table::age(&lease.metadata, now)]
    }
}

/// Drops the fields behind the feature gate `CoordinatedLeaderElection`, which is off.
fn drop_disabled(lease: &mut Lease, old: Option<&LeaseSpec>) {
    let Some(spec) = &mut lease.spec else { return };
    spec.strategy.take_if(|_| old.is_none_or(|old| old.strategy.is_none()));
    spec.preferred_holder.take_if(|_| old.is_none_or(|old| old.preferred_holder.is_none()));
}
