//! All resources that the API server serves.

use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
};

use naru_model::{ResourceInfo, apply::ObjectType, json::DecodeError, validation::FieldErrors};
use serde_json::Value;

use arc_swap::{ArcSwap, Guard};
use naru_store::Entry;
use tokio::sync::watch;

use crate::{
    AnyObject, Kind,
    erased::{Erase, ErasedKind, OnUnknown},
};

/// A resource in one version, as clients see it. Most are stored in that form; others convert stored objects.
pub struct Served {
    pub info: &'static ResourceInfo,
    /// The group-qualified resource name: `deployments.apps`.
    pub qualified: String,
    /// `apps/v1`
    pub api_version: String,
    /// `Deployment.apps`, for messages about invalid objects.
    pub qualified_kind: String,
    /// The OpenAPI type: `io.k8s.api.apps.v1.Deployment`
    pub type_name: String,
    pub kind: Arc<dyn ErasedKind>,
    /// The resource under which objects are stored.
    pub storage: Arc<str>,
    /// `DeploymentList`
    pub list_kind: String,
    pub conversion: Option<Conversion>,
    /// Whether objects are never stored, but computed by `api::computed`.
    pub is_virtual: bool,
    object_type: OnceLock<ObjectType>,
}

/// The conversion between a served version and the stored one.
#[derive(Clone, Copy)]
pub struct Conversion {
    /// Converts to the stored version, and reports fields unknown to the served version. The stored kind does all other
    /// checks.
    pub to_stored: fn(Value, OnUnknown<'_>) -> Result<Value, DecodeError>,
    pub to_served: fn(Value) -> Value,
    /// Selectable fields whose names differ: the served name and the stored one.
    pub fields: &'static [(&'static str, &'static str)],
    /// Extra validation for objects written in this version. On create there is no old object.
    pub validate: fn(&dyn AnyObject, Option<&dyn AnyObject>, &mut FieldErrors),
}

impl Served {
    fn new(info: &'static ResourceInfo, kind: Arc<dyn ErasedKind>, conversion: Option<Conversion>) -> Self {
        let qualified_kind = match info.group {
            "" => info.kind.to_owned(),
            group => format!("{}.{group}", info.kind),
        };
        let storage = kind.resource().qualified().into();
        Self {
            info,
            qualified: info.qualified(),
            api_version: info.api_version(),
            qualified_kind,
            type_name: naru_model::patch::merge_keys::type_name(info.group, info.version, info.kind),
            kind,
            storage,
            list_kind: format!("{}List", info.kind),
            conversion,
            is_virtual: false,
            object_type: OnceLock::new(),
        }
    }

    /// Whether objects are stored in this form.
    pub fn is_stored(&self) -> bool {
        self.conversion.is_none() && !self.is_virtual
    }

    /// A resource defined by a CustomResourceDefinition.
    pub fn custom(kind: Arc<dyn ErasedKind>, type_name: String, list_kind: String) -> Self {
        Self { type_name, list_kind, ..Self::new(kind.resource(), kind, None) }
    }

    /// The type information that server-side apply needs.
    pub fn object_type(&self) -> &ObjectType {
        self.object_type
            .get_or_init(|| self.kind.object_type().unwrap_or_else(|| ObjectType::builtin(&self.type_name)))
    }

    /// The fields that selectors may use besides `metadata.name` and `metadata.namespace`.
    pub fn field_names(&self) -> Vec<&str> {
        match self.conversion {
            Some(conversion) if !conversion.fields.is_empty() => {
                conversion.fields.iter().map(|(name, _)| *name).collect()
            }
            _ => self.kind.field_names(),
        }
    }

    /// The value of a selectable field; "" if it is not set.
    pub fn field(&self, entry: &Entry, name: &str) -> String {
        let fields = self.conversion.map(|conversion| conversion.fields).unwrap_or_default();
        let stored = fields.iter().find(|(here, _)| *here == name).map_or(name, |(_, stored)| stored);
        self.kind.field(entry, stored)
    }

    /// Checks the rules that only this version has.
    pub fn validate_version(
        &self,
        new: &dyn AnyObject,
        old: Option<&dyn AnyObject>,
        errors: &mut FieldErrors,
    ) {
        if let Some(conversion) = self.conversion {
            (conversion.validate)(new, old, errors);
        }
    }

    /// Whether the kind is one of Kubernetes' own. Only those have protobuf messages, and types that kubectl knows.
    pub fn is_of_kubernetes(&self) -> bool {
        !self.kind.is_custom() && crate::protobuf::has_message(&self.api_version, self.info.kind)
    }

    pub fn has_subresource(&self, name: &str) -> bool {
        self.info.subresources.contains(&name)
    }
}

/// All served resources, by URL path and by name.
#[derive(Clone, Default)]
pub struct Kinds {
    all: Vec<Arc<Served>>,
    /// By group, version and plural name.
    by_path: HashMap<&'static str, HashMap<&'static str, HashMap<&'static str, Arc<Served>>>>,
    by_name: HashMap<String, Arc<Served>>,
    /// All served resources and versions, indexed by the storage resource that backs them.
    by_storage: HashMap<Arc<str>, Vec<Arc<Served>>>,
}

impl Kinds {
    /// Adds a kind.
    pub fn add<K: Kind>(&mut self, kind: K) {
        let erased: Arc<dyn ErasedKind> = Arc::new(Erase(kind));
        self.insert(Arc::new(Served::new(erased.resource(), erased, None)));
    }

    /// Adds a kind whose objects are never stored.
    pub fn add_virtual<K: Kind>(&mut self, kind: K) {
        let erased: Arc<dyn ErasedKind> = Arc::new(Erase(kind));
        self.insert(Arc::new(Served { is_virtual: true, ..Served::new(erased.resource(), erased, None) }));
    }

    /// Serves the stored objects of the resource `storage_name`, which was added before, under another name or in
    /// another version.
    pub fn add_view(&mut self, info: &'static ResourceInfo, storage_name: &str, conversion: Conversion) {
        let kind = self.by_name[storage_name].kind.clone();
        self.insert(Arc::new(Served::new(info, kind, Some(conversion))));
    }

    /// Adds a resource, replacing any with the same path. If it has several versions, look-ups by name return the one
    /// added last.
    pub fn insert(&mut self, served: Arc<Served>) {
        let info = served.info;
        let previous = self
            .by_path
            .entry(info.group)
            .or_default()
            .entry(info.version)
            .or_default()
            .insert(info.plural, served.clone());
        // Replace the resource that had this path.
        if let Some(previous) = previous {
            self.all.retain(|other| !Arc::ptr_eq(other, &previous));
            if let Some(same) = self.by_storage.get_mut(&previous.storage) {
                same.retain(|other| !Arc::ptr_eq(other, &previous));
            }
        }
        // The name stands for the stored version.
        if served.conversion.is_none() || !self.by_name.contains_key(&served.qualified) {
            self.by_name.insert(served.qualified.clone(), served.clone());
        }
        self.by_storage.entry(served.storage.clone()).or_default().push(served.clone());
        self.all.push(served);
    }

    /// Each stored resource once, without its aliases and other served versions.
    pub fn stored(&self) -> impl Iterator<Item = &Arc<Served>> {
        self.all.iter().filter(|served| {
            served.is_stored()
                && self.named(&served.qualified).is_some_and(|named| Arc::ptr_eq(named, served))
        })
    }

    pub fn all(&self) -> &[Arc<Served>] {
        &self.all
    }

    /// All served resources and versions that are backed by the storage resource `storage`.
    pub fn of_storage(&self, storage: &str) -> &[Arc<Served>] {
        self.by_storage.get(storage).map_or(&[], Vec::as_slice)
    }

    /// Finds a resource by the parts of its URL: `("apps", "v1", "deployments")`.
    pub fn find(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<Served>> {
        self.by_path.get(group)?.get(version)?.get(plural)
    }

    pub fn has_group_version(&self, group: &str, version: &str) -> bool {
        self.by_path.get(group).is_some_and(|versions| versions.contains_key(version))
    }

    /// Finds a resource by its qualified name: `deployments.apps`.
    pub fn named(&self, qualified: &str) -> Option<&Arc<Served>> {
        self.by_name.get(qualified)
    }

    /// Finds the resource of a Rust type.
    pub fn of<T: k8s_openapi::Resource>(&self) -> Option<&Arc<Served>> {
        self.find(T::GROUP, T::VERSION, T::URL_PATH_SEGMENT)
    }
}

/// The [`Kinds`] that are served now. They change as CustomResourceDefinitions come and go.
#[derive(Default)]
pub struct Catalog {
    kinds: ArcSwap<Kinds>,
    /// Incremented whenever `kinds` changes.
    changes: watch::Sender<u64>,
}

impl Catalog {
    pub fn new(kinds: Kinds) -> Self {
        Self { kinds: ArcSwap::from_pointee(kinds), changes: watch::Sender::new(0) }
    }

    pub fn kinds(&self) -> Guard<Arc<Kinds>> {
        self.kinds.load()
    }

    /// Serves `kinds` from now on. Requests in flight still use the old ones.
    pub fn serve(&self, kinds: Kinds) {
        self.kinds.store(Arc::new(kinds));
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Notified after each call of [`Catalog::serve`].
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}
