//! Type-erased kinds and objects, so that the generic code is compiled once and not for every kind.
//!
//! **Invariant:** a kind only gets objects that it decoded or loaded itself, so the downcasts cannot fail.

use std::{any::Any, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use k8s_openapi::{apimachinery::pkg::apis::meta::v1::ObjectMeta, jiff::Timestamp};
use naru_model::{
    ApiError, Object, ResourceInfo,
    apply::ObjectType,
    json::{self, DecodeError},
    quantity::QuantityError,
    status,
    validation::FieldErrors,
};
use naru_store::{Draft, Entry};
use serde_json::Value;

use super::{
    allocation::{Pools, Reservation},
    capabilities::Scale,
    kind::{Behavior, ColumnOf, Context, Kind},
    quantities,
};

/// Why stored objects cannot be converted to the version that is served.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ConversionError(pub String);

/// An API object of some kind.
pub trait AnyObject: Any + Send + Sync {
    fn meta(&self) -> &ObjectMeta;
    fn meta_mut(&mut self) -> &mut ObjectMeta;
    fn draft(&self) -> Result<Draft, serde_json::Error>;
    fn to_value(&self) -> Result<Value, serde_json::Error>;
    fn to_json(&self) -> Result<Vec<u8>, serde_json::Error>;
    /// The error of the first malformed quantity. Custom resources have no typed quantities.
    fn check_quantities(&self) -> Result<(), QuantityError> {
        Ok(())
    }
    fn boxed(&self) -> Box<dyn AnyObject>;
    /// Caches this object as the decoded form of `entry`, whose contents it must have.
    fn keep_in(self: Box<Self>, _entry: &Entry) {}
    fn as_any(&self) -> &dyn Any;
    fn as_any_mut(&mut self) -> &mut dyn Any;
}

impl<T: Object> AnyObject for T {
    fn meta(&self) -> &ObjectMeta {
        self.metadata()
    }
    fn meta_mut(&mut self) -> &mut ObjectMeta {
        self.metadata_mut()
    }
    fn draft(&self) -> Result<Draft, serde_json::Error> {
        Draft::new(self)
    }
    fn to_value(&self) -> Result<Value, serde_json::Error> {
        serde_json::to_value(self)
    }
    fn to_json(&self) -> Result<Vec<u8>, serde_json::Error> {
        json::to_vec(self)
    }
    fn check_quantities(&self) -> Result<(), QuantityError> {
        quantities::check(self)
    }
    fn boxed(&self) -> Box<dyn AnyObject> {
        Box::new(self.clone())
    }
    fn keep_in(self: Box<Self>, entry: &Entry) {
        entry.keep(*self);
    }
    fn as_any(&self) -> &dyn Any {
        self
    }
    fn as_any_mut(&mut self) -> &mut dyn Any {
        self
    }
}

/// Shorthands for code that needs an object's name or type.
impl dyn AnyObject {
    pub fn name(&self) -> &str {
        self.meta().name.as_deref().unwrap_or_default()
    }
    pub fn namespace(&self) -> &str {
        self.meta().namespace.as_deref().unwrap_or_default()
    }
    /// The object as a `T`, if it is one.
    pub fn get<T: Object>(&self) -> Option<&T> {
        self.as_any().downcast_ref()
    }
    pub fn get_mut<T: Object>(&mut self) -> Option<&mut T> {
        self.as_any_mut().downcast_mut()
    }
}

/// Called with the path of each unknown field, such as `spec.containers[0].imagee`.
pub type OnUnknown<'a> = &'a mut dyn FnMut(String);

/// [`Kind`] without its associated type. The methods mean the same as there.
#[async_trait]
pub trait ErasedKind: Send + Sync {
    fn resource(&self) -> &'static ResourceInfo;
    /// The `apiVersion` of stored objects, such as `apps/v1`. For the core group it begins with a slash:
    /// `/v1`.
    fn stored_as(&self) -> String {
        format!("{}/{}", self.resource().group, self.resource().version)
    }
    /// Adds the schemas of the object's type, and of all types in it, to the definitions of `generator`.
    fn add_schema(&self, generator: &mut schemars::SchemaGenerator);
    fn decode(&self, json: &[u8], unknown: OnUnknown<'_>) -> Result<Box<dyn AnyObject>, DecodeError>;
    fn decode_value(&self, value: Value, unknown: OnUnknown<'_>) -> Result<Box<dyn AnyObject>, DecodeError>;
    /// Decodes a stored object, or returns the cached one.
    fn load(&self, entry: &Entry) -> Result<Arc<dyn AnyObject>, serde_json::Error>;
    /// Whether this is a custom resource. Those must state their type, and have no strategic merge patches.
    fn is_custom(&self) -> bool {
        false
    }
    /// Whether clients of this version get the stored JSON without a conversion.
    fn is_served_as_stored(&self, _entry: &Entry) -> bool {
        true
    }
    /// Called before many entries are served, to convert them in batches.
    async fn prepare(&self, _entries: &[Arc<Entry>]) -> Result<(), ConversionError> {
        Ok(())
    }
    /// Converts stored JSON to this version.
    fn as_served(&self, json: &Bytes) -> Result<Bytes, serde_json::Error> {
        Ok(json.clone())
    }

    fn behavior(&self) -> Behavior {
        Behavior::default()
    }
    fn deprecation(&self) -> Option<&str> {
        self.behavior().deprecation
    }

    fn default(&self, object: &mut dyn AnyObject);
    fn prepare_create(&self, object: &mut dyn AnyObject, context: &Context<'_>);
    fn prepare_update(&self, new: &mut dyn AnyObject, old: &dyn AnyObject, context: &Context<'_>);
    fn prepare_status_update(&self, new: &mut dyn AnyObject, old: &dyn AnyObject, context: &Context<'_>);
    fn validate_name(&self, name: &str, errors: &mut FieldErrors) {
        naru_model::validation::dns1123_subdomain_name(name, errors);
    }
    fn validate(&self, _object: &dyn AnyObject, _errors: &mut FieldErrors) {}
    fn validate_create(&self, object: &dyn AnyObject, errors: &mut FieldErrors);
    fn validate_update(&self, new: &dyn AnyObject, old: &dyn AnyObject, errors: &mut FieldErrors);
    fn validate_status_update(&self, new: &dyn AnyObject, old: &dyn AnyObject, errors: &mut FieldErrors);
    fn warnings(&self, _new: &dyn AnyObject, _old: Option<&dyn AnyObject>) -> Vec<String> {
        Vec::new()
    }
    fn annotation_warnings(&self, _object: &dyn AnyObject) -> Vec<String> {
        Vec::new()
    }
    fn is_spec_changed(&self, new: &dyn AnyObject, old: &dyn AnyObject) -> bool;
    /// The type information for server-side apply, if the kind is not a part of Kubernetes.
    fn object_type(&self) -> Option<ObjectType> {
        None
    }
    /// The fields, such as `metadata.labels`, that the server resets on a write to the object ("") or to the
    /// subresource. The writer does not own them.
    fn reset_fields(&self, subresource: &str) -> &'static [&'static str] {
        match subresource {
            "" if self.resource().subresources.contains(&"status") => &["status"],
            "status" => self.behavior().reset_by_status,
            _ => &[],
        }
    }

    fn columns(&self) -> Vec<ColumnOf<'_>>;
    fn row(&self, entry: &Entry, now: Timestamp) -> Vec<Value>;
    fn field_names(&self) -> Vec<&str>;
    fn field(&self, entry: &Entry, name: &str) -> String;

    // `Scaling`
    fn scale(&self, _object: &dyn AnyObject) -> Option<Scale> {
        None
    }
    fn set_scale(&self, _object: &mut dyn AnyObject, _replicas: i32) {}
    /// The path of the field that `set_scale` writes.
    fn replicas_path(&self) -> Vec<&str> {
        vec!["spec", "replicas"]
    }

    // `Subresources`
    fn prepare_subresource(
        &self,
        _name: &str,
        _new: &mut dyn AnyObject,
        _old: &dyn AnyObject,
        _context: &Context<'_>,
    ) {
    }
    fn validate_subresource(
        &self,
        _name: &str,
        _new: &dyn AnyObject,
        _old: &dyn AnyObject,
        _errors: &mut FieldErrors,
    ) {
    }

    // `Allocation`
    fn allocates(&self) -> bool {
        false
    }
    fn allocate(
        &self,
        _new: &mut dyn AnyObject,
        _old: Option<&dyn AnyObject>,
        _pools: &Pools<'_>,
        _errors: &mut FieldErrors,
    ) -> Result<(), ApiError> {
        Ok(())
    }
    fn reservations(&self, _object: &dyn AnyObject) -> Vec<Reservation> {
        Vec::new()
    }

    // `Lifecycle`
    fn warnings_as_sent(&self, _object: &dyn AnyObject) -> Vec<String> {
        Vec::new()
    }
    fn begin_deletion(&self, _object: &mut dyn AnyObject) {}
    fn is_held(&self, _object: &dyn AnyObject) -> bool {
        false
    }
    fn grace_period_seconds(&self, _object: &dyn AnyObject, _requested: Option<i64>) -> Option<i64> {
        None
    }

    // `EntryRules`
    fn ending(&self, _entry: &Entry) -> Option<(&'static str, &'static str)> {
        None
    }
    fn sort_rows(&self, _entries: &mut [Arc<Entry>]) -> Option<usize> {
        None
    }
}

/// Implements [`ErasedKind`] for a [`Kind`].
pub(super) struct Erase<K>(pub K);

fn downcast<T: Object>(object: &dyn AnyObject) -> &T {
    object.get().expect("a kind is handed only objects of its own")
}

fn downcast_mut<T: Object>(object: &mut dyn AnyObject) -> &mut T {
    object.get_mut().expect("a kind is handed only objects of its own")
}

#[async_trait]
impl<K: Kind> ErasedKind for Erase<K> {
    fn resource(&self) -> &'static ResourceInfo {
        self.0.resource()
    }

    fn add_schema(&self, generator: &mut schemars::SchemaGenerator) {
        self.0.add_schema(generator);
    }

    fn decode(&self, json: &[u8], unknown: OnUnknown<'_>) -> Result<Box<dyn AnyObject>, DecodeError> {
        Ok(Box::new(json::from_slice_reporting::<K::Object>(json, unknown)?))
    }

    fn decode_value(&self, value: Value, unknown: OnUnknown<'_>) -> Result<Box<dyn AnyObject>, DecodeError> {
        Ok(Box::new(json::from_value_reporting::<K::Object>(&value, unknown)?))
    }

    fn load(&self, entry: &Entry) -> Result<Arc<dyn AnyObject>, serde_json::Error> {
        Ok(entry.typed::<K::Object>()?)
    }

    fn behavior(&self) -> Behavior {
        self.0.behavior()
    }

    fn default(&self, object: &mut dyn AnyObject) {
        self.0.default(downcast_mut(object));
    }
    fn prepare_create(&self, object: &mut dyn AnyObject, context: &Context<'_>) {
        self.0.prepare_create(downcast_mut(object), context);
        status::complete(object.as_any_mut());
    }
    fn prepare_update(&self, new: &mut dyn AnyObject, old: &dyn AnyObject, context: &Context<'_>) {
        self.0.prepare_update(downcast_mut(new), downcast(old), context);
        status::complete(new.as_any_mut());
    }
    fn prepare_status_update(&self, new: &mut dyn AnyObject, old: &dyn AnyObject, context: &Context<'_>) {
        self.0.prepare_status_update(downcast_mut(new), downcast(old), context);
        status::complete(new.as_any_mut());
    }
    fn validate_name(&self, name: &str, errors: &mut FieldErrors) {
        self.0.validate_name(name, errors);
    }
    fn validate(&self, object: &dyn AnyObject, errors: &mut FieldErrors) {
        self.0.validate(downcast(object), errors);
    }
    fn validate_create(&self, object: &dyn AnyObject, errors: &mut FieldErrors) {
        self.0.validate_create(downcast(object), errors);
    }
    fn validate_update(&self, new: &dyn AnyObject, old: &dyn AnyObject, errors: &mut FieldErrors) {
        self.0.validate_update(downcast(new), downcast(old), errors);
    }
    fn validate_status_update(&self, new: &dyn AnyObject, old: &dyn AnyObject, errors: &mut FieldErrors) {
        self.0.validate_status_update(downcast(new), downcast(old), errors);
    }
    fn warnings(&self, new: &dyn AnyObject, old: Option<&dyn AnyObject>) -> Vec<String> {
        self.0.warnings(downcast(new), old.map(downcast))
    }
    fn annotation_warnings(&self, object: &dyn AnyObject) -> Vec<String> {
        self.0.annotation_warnings(downcast(object))
    }
    fn is_spec_changed(&self, new: &dyn AnyObject, old: &dyn AnyObject) -> bool {
        self.0.is_spec_changed(downcast(new), downcast(old))
    }
    fn object_type(&self) -> Option<ObjectType> {
        self.0.object_type()
    }

    fn columns(&self) -> Vec<ColumnOf<'_>> {
        self.0.columns().to_vec()
    }
    fn row(&self, entry: &Entry, now: Timestamp) -> Vec<Value> {
        match entry.typed::<K::Object>() {
            Ok(object) => self.0.row(&object, now),
            // If an object cannot be decoded, show its name only, so that the list does not fail.
            Err(_) => vec![entry.meta.name.clone().into(); self.0.columns().len()],
        }
    }
    fn field_names(&self) -> Vec<&str> {
        self.0.field_names().to_vec()
    }
    fn field(&self, entry: &Entry, name: &str) -> String {
        let quick = self.0.entry_rules().and_then(|rules| rules.quick_field(entry, name));
        quick.unwrap_or_else(|| {
            entry.typed::<K::Object>().map(|object| self.0.field(&object, name)).unwrap_or_default()
        })
    }

    fn scale(&self, object: &dyn AnyObject) -> Option<Scale> {
        self.0.scaling()?.scale(downcast(object))
    }
    fn set_scale(&self, object: &mut dyn AnyObject, replicas: i32) {
        if let Some(scaling) = self.0.scaling() {
            scaling.set_scale(downcast_mut(object), replicas);
        }
    }

    fn prepare_subresource(
        &self,
        name: &str,
        new: &mut dyn AnyObject,
        old: &dyn AnyObject,
        context: &Context<'_>,
    ) {
        if let Some(subresources) = self.0.subresources() {
            subresources.prepare_subresource(name, downcast_mut(new), downcast(old), context);
        }
        status::complete(new.as_any_mut());
    }
    fn validate_subresource(
        &self,
        name: &str,
        new: &dyn AnyObject,
        old: &dyn AnyObject,
        errors: &mut FieldErrors,
    ) {
        if let Some(subresources) = self.0.subresources() {
            subresources.validate_subresource(name, downcast(new), downcast(old), errors);
        }
    }

    fn allocates(&self) -> bool {
        self.0.allocation().is_some()
    }
    fn allocate(
        &self,
        new: &mut dyn AnyObject,
        old: Option<&dyn AnyObject>,
        pools: &Pools<'_>,
        errors: &mut FieldErrors,
    ) -> Result<(), ApiError> {
        let Some(allocation) = self.0.allocation() else { return Ok(()) };
        allocation.allocate(downcast_mut(new), old.map(downcast), pools, errors)
    }
    fn reservations(&self, object: &dyn AnyObject) -> Vec<Reservation> {
        self.0.allocation().map(|allocation| allocation.reservations(downcast(object))).unwrap_or_default()
    }

    fn warnings_as_sent(&self, object: &dyn AnyObject) -> Vec<String> {
        self.0.lifecycle().map(|lifecycle| lifecycle.warnings_as_sent(downcast(object))).unwrap_or_default()
    }
    fn begin_deletion(&self, object: &mut dyn AnyObject) {
        if let Some(lifecycle) = self.0.lifecycle() {
            lifecycle.begin_deletion(downcast_mut(object));
        }
    }
    fn is_held(&self, object: &dyn AnyObject) -> bool {
        self.0.lifecycle().is_some_and(|lifecycle| lifecycle.is_held(downcast(object)))
    }
    fn grace_period_seconds(&self, object: &dyn AnyObject, requested: Option<i64>) -> Option<i64> {
        self.0.lifecycle()?.grace_period_seconds(downcast(object), requested)
    }

    fn ending(&self, entry: &Entry) -> Option<(&'static str, &'static str)> {
        self.0.entry_rules()?.ending(entry)
    }
    fn sort_rows(&self, entries: &mut [Arc<Entry>]) -> Option<usize> {
        self.0.entry_rules()?.sort_rows(entries)
    }
}
