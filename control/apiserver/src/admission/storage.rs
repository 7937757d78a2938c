//! Admission of PersistentVolumeClaims and PersistentVolumes: default class, protection while in use, and
//! resizing.

use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim},
    storage::v1::{StorageClass, VolumeAttributesClass},
};
use naru_apimachinery::AnyObject;
use naru_model::{
    ApiError,
    storage::{
        ATTRIBUTES_CLASS_FINALIZER, CLAIM_FINALIZER, IS_DEFAULT_CLASS, VOLUME_FINALIZER, class_of, requested,
    },
};
use naru_store::{Key, Snapshot};

use super::{
    chain::{Plugin, Write},
    default_class,
};

const CLASSES: &str = "storageclasses.storage.k8s.io";

/// DefaultStorageClass: a claim without a class gets the default one. A class of "" means none at all.
pub(super) struct DefaultStorageClass;

impl Plugin for DefaultStorageClass {
    fn mutate(&self, write: &Write<'_>, object: &mut dyn AnyObject) -> Result<(), ApiError> {
        let Some(claim) = object.get_mut::<PersistentVolumeClaim>().filter(|_| write.is_create()) else {
            return Ok(());
        };
        if class_of(claim).is_none() {
            let class = default_class::<StorageClass>(write.view, CLASSES, &IS_DEFAULT_CLASS);
            claim.spec.get_or_insert_default().storage_class_name =
                class.and_then(|class| class.metadata.name.clone());
        }
        Ok(())
    }
}

/// StorageObjectInUseProtection: adds finalizers, which `controllers::volume_protection` removes when the
/// object is no longer in use.
pub(super) struct ProtectInUse;

impl Plugin for ProtectInUse {
    fn mutate(&self, write: &Write<'_>, object: &mut dyn AnyObject) -> Result<(), ApiError> {
        if !write.is_create() {
            return Ok(());
        }
        let finalizer = if object.get::<PersistentVolumeClaim>().is_some() {
            CLAIM_FINALIZER
        } else if object.get::<PersistentVolume>().is_some() {
            VOLUME_FINALIZER
        } else if object.get::<VolumeAttributesClass>().is_some() {
            ATTRIBUTES_CLASS_FINALIZER
        } else {
            return Ok(());
        };
        let finalizers = object.meta_mut().finalizers.get_or_insert_default();
        if !finalizers.iter().any(|other| other == finalizer) {
            finalizers.push(finalizer.into());
        }
        Ok(())
    }
}

/// PersistentVolumeClaimResize: a bound claim may only grow if its StorageClass allows it.
pub(super) struct Resize;

impl Plugin for Resize {
    fn validate(&self, write: &Write<'_>, object: &dyn AnyObject) -> Result<(), ApiError> {
        let Some(new) = object.get::<PersistentVolumeClaim>() else { return Ok(()) };
        let Some(old) = write.old.and_then(|old| old.get::<PersistentVolumeClaim>()) else { return Ok(()) };
        if requested(new) <= requested(old) {
            return Ok(());
        }
        let phase = old.status.as_ref().and_then(|status| status.phase.as_deref());
        if phase != Some("Bound") {
            return Err(write.refuse(object, "Only bound persistent volume claims can be expanded"));
        }
        if !may_grow(write.view, new, old) {
            return Err(write.refuse(
                object,
                "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must \
                 support resize",
            ));
        }
        Ok(())
    }
}

fn may_grow(view: &Snapshot, new: &PersistentVolumeClaim, old: &PersistentVolumeClaim) -> bool {
    let Some(name) = class_of(new).filter(|name| !name.is_empty() && Some(*name) == class_of(old)) else {
        return false;
    };
    let class = view.get(&Key::new(CLASSES, "", name)).and_then(|entry| entry.typed::<StorageClass>().ok());
    class.is_some_and(|class| class.allow_volume_expansion == Some(true))
}
