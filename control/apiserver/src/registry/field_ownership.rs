//! Field ownership: keeps `metadata.managedFields` up to date when objects are written.
//!
//! Decoded objects do not contain `managedFields`. They stay as JSON text beside the object, are parsed only
//! if a write may change another manager's fields, and are added when the object is stored.

use std::sync::Arc;

use bytes::Bytes;
use k8s_openapi::{apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry, jiff::Timestamp};
use naru_model::{
    ApiError,
    apply::{Comparison, Fields, ManagedFields, ObjectType, Tree, Writer},
};
use naru_store::{Entry, differing};
use serde_json::Value;

use super::{AnyObject, ApiCall, Kinds, Served, Subresource, managed_fields_cache::CacheKey};

/// How a write changes `metadata.managedFields`.
pub(super) enum Owners {
    /// Unchanged, as for the server's own writes.
    Keep,
    /// The writer becomes the owner of all fields that it changes. `sent` are the managers that the client
    /// sent.
    Update { subresource: Subresource, sent: Option<Vec<ManagedFieldsEntry>> },
    /// Replaced by managers that the caller computed.
    Replace(ManagedFields),
    /// The managed fields are replaced by this JSON.
    ReplaceJson(Option<String>),
}

impl ApiCall<'_> {
    pub(super) fn writer<'a>(&'a self, subresource: Subresource, time: &'a str) -> Writer<'a> {
        Writer {
            manager: self.manager,
            api_version: &self.served.api_version,
            subresource: subresource.name(),
            time,
        }
    }

    /// Fields that the server resets on a write to `subresource`, so that the writer does not own them.
    pub(super) fn ignored(&self, subresource: Subresource) -> Fields {
        Fields::of_paths(self.served.kind.reset_fields(subresource.name()).iter().copied())
    }
}

/// The field manager that Kubernetes uses for its component with this user name.
pub(super) fn component(user: &str) -> &str {
    if user.starts_with("system:serviceaccount:kube-system:") {
        return "kube-controller-manager";
    }
    match user.strip_prefix("system:") {
        Some("apiserver") => "kube-apiserver",
        name => name.unwrap_or(user),
    }
}

/// A time in the format of `managedFields`.
pub(super) fn time(now: Timestamp) -> String {
    now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// `metadata.managedFields` as JSON for a new object, whose creator owns all fields. Called before admission,
/// because nobody owns the fields that admission adds.
pub(super) fn of_created(
    call: &ApiCall<'_>,
    object: &dyn AnyObject,
    now: Timestamp,
) -> Result<Option<String>, ApiError> {
    let json = object.to_json().map_err(|error| ApiError::Internal(error.to_string()))?;
    CacheKey::new(call, json, time(now)).get_or_compute(|requested| {
        let mut managers = ManagedFields::default();
        let writer = call.writer(Subresource::Whole, &requested.time);
        let ignored = call.ignored(Subresource::Whole);
        as_served(call, &requested.object, |new| {
            managers.update(call.served.object_type(), None, new, writer, &ignored, &|_| None);
        })?;
        Ok(managers.to_json())
    })
}

impl Owners {
    /// Whether `managedFields` stay the same if nothing else in the object changes.
    pub fn are_same(&self, entry: &Entry) -> bool {
        let live = || stored(entry).unwrap_or_default();
        match self {
            Self::Keep | Self::Update { sent: None, .. } => true,
            Self::Update { subresource, sent: Some(sent) } => {
                base(entry, *subresource, Some(sent)).unwrap_or_default().is_same_but_for_times(&live())
            }
            Self::Replace(managers) => managers.is_same_but_for_times(&live()),
            Self::ReplaceJson(json) => {
                let managers = json.as_ref().and_then(|json| ManagedFields::parse(json.as_bytes()));
                managers.unwrap_or_default().is_same_but_for_times(&live())
            }
        }
    }

    /// Computes the managers from `requested`, the JSON of the object as the client sent it, before admission
    /// changes it.
    pub fn of_request(
        self,
        call: &ApiCall<'_>,
        kinds: &Kinds,
        entry: &Entry,
        requested: &[u8],
        now: Timestamp,
    ) -> Result<Self, ApiError> {
        self.settle(call, kinds, entry, requested, now).map(Self::ReplaceJson)
    }

    /// Computes `metadata.managedFields` as JSON for the new object, whose JSON is `new`.
    pub fn settle(
        self,
        call: &ApiCall<'_>,
        kinds: &Kinds,
        entry: &Entry,
        new: &[u8],
        now: Timestamp,
    ) -> Result<Option<String>, ApiError> {
        match self {
            Self::Keep => Ok(entry.managed_fields().map(|json| String::from_utf8_lossy(json).into_owned())),
            Self::Replace(managers) => Ok(managers.to_json()),
            Self::ReplaceJson(json) => Ok(json),
            Self::Update { subresource, sent } => {
                let mut managers = base(entry, subresource, sent.as_deref()).unwrap_or_default();
                // Updates do not start field tracking for an object that has none; server-side apply does.
                if managers.is_empty() {
                    return Ok(None);
                }
                let (time, ignored) = (time(now), call.ignored(subresource));
                let writer = call.writer(subresource, &time);
                let before = entry.plain_json();
                let elsewhere = |version: &str| changes_in(call, kinds, (&before, new), version, &ignored);
                both_as_served(call, (&before, new), |old, new| {
                    let kind = call.served.object_type();
                    managers.update(kind, Some(old), new, writer, &ignored, &elsewhere);
                })?;
                Ok(managers.to_json())
            }
        }
    }
}

/// The managers of a stored object; `None` if it has none or they cannot be parsed.
pub(super) fn stored(entry: &Entry) -> Option<ManagedFields> {
    entry.managed_fields().and_then(ManagedFields::parse)
}

/// The managed fields that a write starts from: those sent by the client, which may edit them, or else the stored ones.
/// As in Kubernetes, an empty list or a single empty entry clears them.
fn base(
    entry: &Entry,
    subresource: Subresource,
    sent: Option<&[ManagedFieldsEntry]>,
) -> Option<ManagedFields> {
    match sent.filter(|_| subresource == Subresource::Whole) {
        None => stored(entry),
        Some([]) => None,
        Some([only]) if *only == ManagedFieldsEntry::default() => None,
        Some(sent) => {
            let json = serde_json::to_vec(sent).unwrap_or_default();
            ManagedFields::parse_sent(&json).filter(|managers| !managers.is_empty()).or_else(|| stored(entry))
        }
    }
}

/// Converts `value` to the version `api_version` of the same resource. Also returns that version's type.
pub(super) fn in_version(
    call: &ApiCall<'_>,
    kinds: &Kinds,
    value: &Value,
    api_version: &str,
) -> Option<(ObjectType, Value)> {
    let served_as = |api_version: &str| {
        let is_it = |served: &&Arc<Served>| {
            served.storage == call.served.storage && served.api_version == api_version
        };
        kinds.all().iter().find(is_it)
    };
    let (from, to) = (served_as(value["apiVersion"].as_str()?)?, served_as(api_version)?);
    let object = to.convert_from(from, value).ok()?;
    Some((to.object_type().clone(), to.convert_to(to, &*object).ok()?))
}

/// The fields that differ between two stored states, with their names in the version `api_version`.
fn changes_in(
    call: &ApiCall<'_>,
    kinds: &Kinds,
    (old, new): (&[u8], &[u8]),
    api_version: &str,
    ignored: &Fields,
) -> Option<Comparison> {
    let seen = |json: &[u8]| in_version(call, kinds, &serde_json::from_slice(json).ok()?, api_version);
    let ((kind, old), (_, new)) = (seen(old)?, seen(new)?);
    let mut changes = kind.compare(&Tree::from(&old), &Tree::from(&new));
    changes.subtract_whole(ignored);
    Some(changes)
}

fn internal(error: serde_json::Error) -> ApiError {
    ApiError::Internal(error.to_string())
}

/// Calls `see` with the old and new object, in the client's API version. For most built-in kinds, unchanged fields are
/// omitted, since most writes change only metadata or status.
fn both_as_served(
    call: &ApiCall<'_>,
    (old, new): (&[u8], &[u8]),
    see: impl FnOnce(&Tree<'_>, &Tree<'_>),
) -> Result<(), ApiError> {
    if call.served.kind.is_custom() || call.served.conversion.is_some() {
        return as_served(call, old, |old| as_served(call, new, |new| see(old, new)))?;
    }
    let [old, new] = differing(old, new).map(Tree::of_members);
    see(&old.map_err(internal)?, &new.map_err(internal)?);
    Ok(())
}

/// Calls `see` with a stored object in the version that the client uses.
fn as_served<T>(call: &ApiCall<'_>, json: &[u8], see: impl FnOnce(&Tree<'_>) -> T) -> Result<T, ApiError> {
    let (kind, version) = (&call.served.kind, &call.served.api_version);
    if kind.is_custom() && !(kind.stored_as() == *version && begins_with_version(json, version)) {
        let json = kind.as_served(&Bytes::copy_from_slice(json)).map_err(internal)?;
        return Ok(see(&Tree::parse(&json).map_err(internal)?));
    }
    match call.served.conversion {
        None => Ok(see(&Tree::parse(json).map_err(internal)?)),
        Some(conversion) => {
            let value: Value = serde_json::from_slice(json).map_err(internal)?;
            Ok(see(&Tree::from(&(conversion.to_served)(value))))
        }
    }
}

/// Whether a stored custom resource has this version. Objects may be stored in different versions. If `apiVersion` is
/// not the first field the result is `false`, which only costs a conversion.
fn begins_with_version(json: &[u8], version: &str) -> bool {
    let rest =
        json.strip_prefix(br#"{"apiVersion":""#).and_then(|rest| rest.strip_prefix(version.as_bytes()));
    rest.is_some_and(|rest| rest.starts_with(b"\""))
}
