//! The names under which a Worker has stored its data. A deployment that would lose sight of them is refused.
//!
//! The data outlives its Application, so a deletion copies this into [the record of the data](crate::deletion::data_record).

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::ConfigMap;
use serde::{Deserialize, Serialize};

use crate::{
    Application,
    names::{BOUND_STORES, DELETED_CLASSES},
};

/// The key of the record.
pub(crate) const KEY: &str = "layout";

/// This is stored as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DataLayout {
    /// The names of the classes of Durable Objects, by the keys under which their data is stored.
    pub classes: BTreeMap<String, String>,
    /// The keys of the classes that a migration has deleted.
    pub deleted_classes: BTreeSet<String>,
    pub workflows: Vec<String>,
    /// The key-value stores behind the bindings.
    pub bound_stores: BTreeSet<String>,
}

impl DataLayout {
    /// `record` is that of a deleted application of the same name, which holds until this one has something newer.
    pub fn new(application: Option<&Application>, record: Option<&ConfigMap>) -> Self {
        let text = record.and_then(|record| record.data.as_ref()?.get(KEY));
        let mut layout: Self = text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        let Some(application) = application else { return layout };
        layout.deleted_classes = application.recorded(DELETED_CLASSES);
        layout.bound_stores = application.recorded(BOUND_STORES);
        if let Some(serving) = application.serving() {
            let workerd = serving.workerd.clone().unwrap_or_default();
            (layout.classes, layout.workflows) = (workerd.classes, workerd.workflows);
        }
        layout
    }
}
