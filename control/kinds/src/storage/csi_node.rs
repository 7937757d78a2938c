//! CSINodes: list the storage drivers of a node.

use k8s_openapi::{
    api::storage::v1::{CSINode, CSINodeDriver},
    jiff::Timestamp,
};
use naru_model::{
    ResourceInfo,
    validation::{FieldErrors, Path, meta},
};
use serde_json::Value;
use std::collections::BTreeSet;

use crate::{
    Behavior, Column, Kind,
    kind::Context,
    podspec::{OrEmpty, check},
    table,
};

pub struct CsiNodes;

const MAX_NODE_ID: usize = 256;

static RESOURCE: ResourceInfo = ResourceInfo {
    group: "storage.k8s.io",
    namespaced: false,
    ..ResourceInfo::core("CSINode", "csinodes", "csinode", &[])
};

const COLUMNS: &[Column] = &[
    table::NAME,
    table::column(
        "Drivers",
        "integer",
        0,
        "Drivers indicates the number of CSI drivers registered on the node",
    ),
    table::AGE,
];

impl Kind for CsiNodes {
    type Object = CSINode;

    fn resource(&self) -> &'static ResourceInfo {
        &RESOURCE
    }

    fn behavior(&self) -> Behavior {
        Behavior {
            has_generation: false,
            requires_resource_version: true,
            returns_deleted_object: true,
            ..Behavior::default()
        }
    }

    /// Drops the drivers' health: the feature `CSIVolumeHealth` is off.
    fn prepare_create(&self, node: &mut CSINode, _context: &Context<'_>) {
        node.status = None;
    }

    fn prepare_update(&self, new: &mut CSINode, old: &CSINode, _context: &Context<'_>) {
        new.status.clone_from(&old.status);
    }

    fn validate(&self, node: &CSINode, errors: &mut FieldErrors) {
        let path = Path::new("spec").child("drivers");
        let mut names = BTreeSet::new();
        for (index, driver) in node.spec.drivers.iter().enumerate() {
            let path = path.index(index);
            validate_driver(driver, &path, errors);
            if !names.insert(driver.name.as_str()) {
                errors.duplicate(&path.child("name"), driver.name.as_str());
            }
        }
    }

    fn validate_update(&self, new: &CSINode, old: &CSINode, errors: &mut FieldErrors) {
        let path = Path::new("spec").child("drivers");
        // Only the number of volumes that fit may change.
        let fixed = |driver: &CSINodeDriver| CSINodeDriver { allocatable: None, ..driver.clone() };
        for before in &old.spec.drivers {
            for driver in new.spec.drivers.iter().filter(|driver| driver.name == before.name) {
                meta::immutable_field(&path, &fixed(driver), &fixed(before), errors);
            }
        }
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn row(&self, node: &CSINode, now: Timestamp) -> Vec<Value> {
        vec![table::name(&node.metadata), node.spec.drivers.len().into(), table::age(&node.metadata, now)]
    }
}

fn validate_driver(driver: &CSINodeDriver, path: &Path, errors: &mut FieldErrors) {
    check::csi_driver(&driver.name, &path.child("name"), errors);
    check::required_text(&driver.node_id, &path.child("nodeID"), errors);
    if driver.node_id.len() > MAX_NODE_ID {
        let detail = format!("must be {MAX_NODE_ID} characters or less");
        errors.invalid(&path.child("nodeID"), driver.node_id.as_str(), &detail);
    }
    if let Some(count) = driver.allocatable.as_ref().and_then(|allocatable| allocatable.count) {
        check::not_negative(count.into(), &path.child("allocatable").child("count"), errors);
    }
    let mut keys = BTreeSet::new();
    for key in driver.topology_keys.or_empty() {
        check::required_text(key, path, errors);
        if !keys.insert(key.as_str()) {
            errors.duplicate(path, key.as_str());
        }
        check::qualified_name(key, path, errors);
    }
}
