//! The trait that every kind implements. The default methods suit a plain object.

use k8s_openapi::{Metadata as _, jiff::Timestamp};
use naru_model::{ApiError, Object, ResourceInfo, apply::ObjectType, validation::FieldErrors};
use naru_store::Snapshot;
use serde_json::Value;

use super::{
    Served,
    capabilities::{Allocation, EntryRules, Lifecycle, Scaling, Subresources},
};

/// A printer column of `kubectl get`.
#[derive(Debug, Clone, Copy)]
pub struct ColumnOf<'a> {
    pub name: &'a str,
    /// The column's type: `string`, `integer`, ….
    pub kind: &'a str,
    /// `name` for the first column, otherwise "".
    pub format: &'a str,
    /// 0 for a column that is always shown, 1 for one that needs `-o wide`.
    pub priority: i32,
    pub description: &'a str,
}

/// A column of a built-in kind.
pub type Column = ColumnOf<'static>;

/// The error if there is no object to scale. As in Kubernetes, some resources report the `scale` as not
/// found.
pub fn no_scale(served: &Served, name: &str) -> ApiError {
    let resource = match &*served.qualified {
        "deployments.apps" => "deployments/scale.apps",
        "replicasets.apps" => "replicasets/scale.apps",
        "replicationcontrollers" => "replicationcontrollers/scale.autoscaling",
        other => other,
    };
    ApiError::NotFound { resource: resource.into(), name: name.into() }
}

/// Additional input for a kind's methods. The time is set by the caller, so that the methods stay pure.
pub struct Context<'a> {
    pub now: Timestamp,
    /// All stored objects at the time of the request.
    pub view: &'a Snapshot,
}

/// Options for how a kind's objects are written and deleted. Most kinds override only one or two defaults.
#[derive(Debug, Clone, Copy)]
pub struct Behavior {
    /// Whether objects have a `metadata.generation`.
    pub has_generation: bool,
    /// Whether a PUT creates the object if it does not exist.
    pub allows_create_on_update: bool,
    /// Whether a PUT must name the `resourceVersion` that it replaces.
    pub requires_resource_version: bool,
    /// Whether updates are checked by `validate`, too, and not by `validate_update` alone.
    pub revalidates: bool,
    /// The fields that the server resets on a write to the `status`, so that the writer does not own them.
    pub reset_by_status: &'static [&'static str],
    /// Whether a deletion returns the object's last state instead of a `Status`. The OpenAPI documents follow
    /// this, since typed clients decode what those promise.
    pub returns_deleted_object: bool,
    /// Whether dependents are kept if a deletion request has no propagation policy.
    pub orphans_by_default: bool,
    /// The warning for every request to a deprecated kind: since when, and what to use instead.
    pub deprecation: Option<&'static str>,
}

impl Default for Behavior {
    fn default() -> Self {
        Self {
            has_generation: true,
            allows_create_on_update: false,
            requires_resource_version: false,
            revalidates: true,
            reset_by_status: &["spec"],
            returns_deleted_object: false,
            orphans_by_default: false,
            deprecation: None,
        }
    }
}

/// The rules of one kind: defaults, validation, table columns and more.
///
/// All methods are pure. The generic path checks metadata (names, immutable uid, generation, …) itself, and
/// calls the methods in this order:
/// - create: `default` → admission → `prepare_create` → `validate` → `validate_create` → store
/// - update: `default` → `prepare_update` → admission → `validate` → `validate_update` → store
/// - update of `status`: `prepare_status_update` → `validate_status_update` → store
///
/// The last methods, from `scaling` on, are for kinds with [capabilities](super::capabilities) that most do not
/// have.
pub trait Kind: Send + Sync + 'static {
    type Object: Object;

    fn resource(&self) -> &'static ResourceInfo;

    /// Adds the schema of the object's type, and of all types in it, to `generator`. The default is Kubernetes' schema.
    fn add_schema(&self, generator: &mut schemars::SchemaGenerator) {
        let info = self.resource();
        let name = naru_model::patch::merge_keys::type_name(info.group, info.version, info.kind);
        naru_model::schemas::add(&name, generator);
    }

    fn behavior(&self) -> Behavior {
        Behavior::default()
    }

    /// Sets defaults as Kubernetes does. Idempotent.
    fn default(&self, _object: &mut Self::Object) {}

    /// Resets fields that clients may not set on creation, such as `status`, and sets those that only the
    /// server knows.
    fn prepare_create(&self, _object: &mut Self::Object, _context: &Context<'_>) {}

    /// Restores fields that an update may not change, such as `status`.
    fn prepare_update(&self, _new: &mut Self::Object, _old: &Self::Object, _context: &Context<'_>) {}

    /// Restores everything except `status`. The generic path takes care of metadata.
    fn prepare_status_update(&self, _new: &mut Self::Object, _old: &Self::Object, _context: &Context<'_>) {}

    /// Checks `metadata.name`. By default it must be a DNS-1123 subdomain.
    fn validate_name(&self, name: &str, errors: &mut FieldErrors) {
        naru_model::validation::dns1123_subdomain_name(name, errors);
    }

    fn validate(&self, _object: &Self::Object, _errors: &mut FieldErrors) {}

    /// Extra validation on create only, run after `validate`.
    fn validate_create(&self, _object: &Self::Object, _errors: &mut FieldErrors) {}

    fn validate_update(&self, _new: &Self::Object, _old: &Self::Object, _errors: &mut FieldErrors) {}

    fn validate_status_update(&self, _new: &Self::Object, _old: &Self::Object, _errors: &mut FieldErrors) {}

    /// The texts of `Warning` headers for a new object (`old` is `None`) or an update that changes the spec.
    fn warnings(&self, _new: &Self::Object, _old: Option<&Self::Object>) -> Vec<String> {
        Vec::new()
    }

    /// The texts of `Warning` headers about annotations without effect, for new objects and every update.
    fn annotation_warnings(&self, _object: &Self::Object) -> Vec<String> {
        Vec::new()
    }

    /// Whether an update changes the spec, so that `metadata.generation` grows.
    fn is_spec_changed(&self, new: &Self::Object, old: &Self::Object) -> bool {
        let (new, old) = (serde_json::to_value(new), serde_json::to_value(old));
        match (new, old) {
            (Ok(new), Ok(old)) => new.get("spec") != old.get("spec"),
            _ => true,
        }
    }

    /// The type information for server-side apply, if the kind is not a part of Kubernetes.
    fn object_type(&self) -> Option<ObjectType> {
        None
    }

    /// Columns beyond `Name` and `Age`; `columns` and `row` have the same length.
    fn columns(&self) -> &'static [Column] {
        &[
            Column {
                name: "Name",
                kind: "string",
                format: "name",
                priority: 0,
                description: "Name must be unique within a namespace.",
            },
            Column {
                name: "Age",
                kind: "string",
                format: "",
                priority: 0,
                description: "Time since creation.",
            },
        ]
    }

    /// The cells of an object's table row, in the order of `columns`.
    fn row(&self, object: &Self::Object, now: Timestamp) -> Vec<Value> {
        vec![object.name().into(), age(object.metadata().creation_timestamp.as_ref(), now).into()]
    }

    /// The fields that `fieldSelector` knows, besides `metadata.name` and `metadata.namespace`.
    fn field_names(&self) -> &'static [&'static str] {
        &[]
    }

    /// The value of one of the `field_names`; "" if it is not set.
    fn field(&self, _object: &Self::Object, _name: &str) -> String {
        String::new()
    }

    fn scaling(&self) -> Option<&dyn Scaling<Self::Object>> {
        None
    }

    fn subresources(&self) -> Option<&dyn Subresources<Self::Object>> {
        None
    }

    fn allocation(&self) -> Option<&dyn Allocation<Self::Object>> {
        None
    }

    fn lifecycle(&self) -> Option<&dyn Lifecycle<Self::Object>> {
        None
    }

    fn entry_rules(&self) -> Option<&dyn EntryRules> {
        None
    }
}

/// An age as `kubectl` shows it (`5s`, `3m12s`, `4d`), or `<unknown>`.
pub fn age(since: Option<&k8s_openapi::apimachinery::pkg::apis::meta::v1::Time>, now: Timestamp) -> String {
    since.map_or_else(|| "<unknown>".into(), |since| naru_model::duration::human(now.duration_since(since.0)))
}
