//! The application that is to run a program, as it is before the deployment.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim};
use naru_application::{Application, ApplicationSpec, DataLayout, Version, names::ApplicationName};

use crate::program::DataUse;

/// A program, and the application that is to run it.
pub struct Target<'a> {
    pub name: &'a ApplicationName,
    pub image: String,
    pub data_use: &'a DataUse,
    /// `None` for a session, whose data is temporary.
    pub existing: Option<&'a Existing>,
}

/// The objects of an application before a deployment.
#[derive(Default)]
pub struct Existing {
    pub application: Option<Application>,
    /// It may be left over from a deleted application.
    pub claim: Option<PersistentVolumeClaim>,
    /// The record that a deleted application of this name has left about its data.
    pub data_record: Option<ConfigMap>,
    pub secret_names: BTreeSet<String>,
    /// The keys of the Secrets in `spec.secrets`, each with the name of its Secret.
    pub named_secret_keys: BTreeMap<String, String>,
    /// The namespace's key-value stores that have keys. Needed only if the application has bindings to any.
    pub stores: BTreeSet<String>,
}

impl Existing {
    pub fn layout(&self) -> DataLayout {
        DataLayout::new(self.application.as_ref(), self.data_record.as_ref())
    }

    pub(super) fn recorded(&self, annotation: &str) -> BTreeSet<String> {
        self.application.as_ref().map(|application| application.recorded(annotation)).unwrap_or_default()
    }
}

impl Target<'_> {
    /// The last version that became ready.
    pub(super) fn serving(&self) -> Option<&Version> {
        self.existing?.application.as_ref()?.serving()
    }

    pub(super) fn layout(&self) -> DataLayout {
        self.existing.map(Existing::layout).unwrap_or_default()
    }

    /// Ends a refusal that concerns the [layout](Self::layout), if that is a deleted application's.
    pub(super) fn other_remedy(&self) -> String {
        if self.serving().is_some() || self.existing.is_none_or(|existing| existing.data_record.is_none()) {
            return String::new();
        }
        format!(
            "; or delete the data of the earlier application with `naru delete {} --data`",
            self.name.arguments()
        )
    }

    pub(super) fn current(&self) -> Option<&ApplicationSpec> {
        self.existing?.application.as_ref().map(|application| &application.spec)
    }

    pub(super) fn recorded(&self, annotation: &str) -> BTreeSet<String> {
        self.existing.map(|existing| existing.recorded(annotation)).unwrap_or_default()
    }

    /// The name of the Secret in `spec.secrets` that has this key.
    pub(super) fn named_secret_with(&self, key: &str) -> Option<&String> {
        self.existing?.named_secret_keys.get(key)
    }

    pub(super) fn has_secret(&self, name: &str) -> bool {
        self.existing.is_some_and(|existing| existing.secret_names.contains(name))
    }
}
