//! A stored object: its JSON as served, its metadata, and its decoded form.
//!
//! The decoded form is several times as large as the JSON, so it is made on demand, and dropped soon after (`history`).

use std::{
    any::Any,
    borrow::Cow,
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    fmt,
    sync::{
        Arc, LazyLock, OnceLock,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    thread::LocalKey,
};

use bytes::Bytes;
use k8s_openapi::{
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference, Time},
    jiff::Timestamp,
};
use naru_model::{Object, json, json_memory, pod_brief, rfc3339::whole_seconds};
use parking_lot::Mutex;
use serde::{Deserialize, de::DeserializeOwned};

use super::{Fingerprint, Key, Revision, metadata_json};

/// An object before it is written: canonical JSON without `metadata.resourceVersion`. The state machine
/// inserts that at `revision_at` once it knows the revision.
#[derive(Debug, Clone)]
pub struct Draft {
    pub json: Bytes,
    /// The offset in bytes at which `resourceVersion` is inserted; 0 if the object has no `metadata`.
    pub revision_at: u32,
    pub(super) meta: Arc<Meta>,
    /// The object's summary (see `Entry::brief`), if the draft was made from a typed object. Saves the entry from
    /// decoding it.
    brief: Option<Brief>,
}

impl Draft {
    /// Serializes `object` without its `resourceVersion`.
    pub fn new<T: Object>(object: &T) -> Result<Self, serde_json::Error> {
        let draft = Self::of(json::to_vec(object)?, |_| Ok(Meta::of(object.metadata())))?;
        Ok(Self { brief: pod_brief::of_object(object), ..draft })
    }

    /// As [`Draft::new`], for an object in JSON. If it has no `metadata`, none is added.
    pub fn from_value(value: &serde_json::Value) -> Result<Self, serde_json::Error> {
        Self::from_json(json::to_vec(value)?)
    }

    /// Restores a draft from its stored fields.
    pub(super) fn stored(revision_at: u32, json: Bytes) -> Result<Self, serde_json::Error> {
        // The revision is always inserted before the end of the object. Other offsets mean corruption.
        if revision_at as usize >= json.len().max(1) {
            return Err(serde::de::Error::custom("the revision's place is not in the object"));
        }
        let meta = match metadata_json::find(&json, metadata_json::REVISION) {
            Some(place) => Meta::decode(&json[place.metadata])?,
            None => Meta::default(),
        };
        // Copy the bytes: an object without metadata is stored as they are, and would keep the whole buffer
        // alive.
        let json = if revision_at == 0 { Bytes::copy_from_slice(&json) } else { json };
        Ok(Self { json, revision_at, meta: Arc::new(meta), brief: None })
    }

    /// Creates a draft from valid JSON and removes `resourceVersion`.
    pub(super) fn from_json(json: Vec<u8>) -> Result<Self, serde_json::Error> {
        Self::of(json, Meta::decode)
    }

    /// `meta` decodes the JSON of the object's metadata, if there is any.
    fn of(
        mut json: Vec<u8>,
        meta: impl FnOnce(&[u8]) -> Result<Meta, serde_json::Error>,
    ) -> Result<Self, serde_json::Error> {
        let Some(place) = metadata_json::find(&json, metadata_json::REVISION) else {
            return Ok(Self { json: json.into(), revision_at: 0, meta: Arc::default(), brief: None });
        };
        let meta = meta(&json[place.metadata])?;
        if let Some(range) = place.existing {
            json.drain(range);
        }
        let revision_at =
            u32::try_from(place.insert_at).map_err(<serde_json::Error as serde::ser::Error>::custom)?;
        Ok(Self { json: json.into(), revision_at, meta: Arc::new(meta), brief: None })
    }

    /// Whether the object has a deletion timestamp.
    pub(super) fn is_of_deletion(&self) -> bool {
        self.meta.deletion_timestamp.is_some()
    }

    /// A hash of the draft's JSON.
    pub fn fingerprint(&self) -> Fingerprint {
        fingerprint(&self.json)
    }

    /// Adds `metadata.managedFields` to a draft that has none.
    pub fn with_managed_fields(mut self, json: &[u8]) -> Self {
        let Some(place) = metadata_json::find(&self.json, metadata_json::MANAGED_FIELDS) else { return self };
        let len = self.json.len();
        self.json = metadata_json::insert_member(
            &self.json,
            place.insert_at,
            metadata_json::MANAGED_FIELDS,
            [json, b"", b""],
        )
        .into();
        // `resourceVersion` comes after `managedFields`, so its offset moves.
        self.revision_at += (self.json.len() - len) as u32;
        self
    }
}

/// The fields of `metadata` that are needed for every object, decoded when the entry is created.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Meta {
    pub name: String,
    pub namespace: String,
    pub uid: String,
    pub generation: Option<i64>,
    /// Shared between objects with equal labels, such as most pods of a ReplicaSet. Owner references are shared in the
    /// same way.
    pub labels: Arc<BTreeMap<String, String>>,
    pub owner_references: Arc<Vec<OwnerReference>>,
    pub finalizers: Vec<String>,
    pub creation_timestamp: Option<Timestamp>,
    pub deletion_timestamp: Option<Timestamp>,
}

impl Meta {
    fn decode(json: &[u8]) -> Result<Self, serde_json::Error> {
        /// The JSON format, in which every field may be absent or null.
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Wire {
            name: Option<String>,
            namespace: Option<String>,
            uid: Option<String>,
            generation: Option<i64>,
            labels: Option<BTreeMap<String, String>>,
            owner_references: Option<Vec<OwnerReference>>,
            finalizers: Option<Vec<String>>,
            creation_timestamp: Option<Time>,
            deletion_timestamp: Option<Time>,
        }
        let wire: Wire = serde_json::from_slice(json)?;
        Ok(Self {
            name: wire.name.unwrap_or_default(),
            namespace: wire.namespace.unwrap_or_default(),
            uid: wire.uid.unwrap_or_default(),
            generation: wire.generation,
            labels: shared(&LABELS, Cow::Owned(wire.labels.unwrap_or_default())),
            owner_references: shared(&OWNERS, Cow::Owned(fitted(wire.owner_references))),
            finalizers: fitted(wire.finalizers),
            creation_timestamp: wire.creation_timestamp.map(|time| time.0),
            deletion_timestamp: wire.deletion_timestamp.map(|time| time.0),
        })
    }

    /// Gives the same result as [`Meta::decode`] for the JSON of `meta`.
    fn of(meta: &ObjectMeta) -> Self {
        let text = |text: &Option<String>| text.clone().unwrap_or_default();
        let time = |time: &Option<Time>| time.as_ref().and_then(|time| whole_seconds(time.0));
        Self {
            name: text(&meta.name),
            namespace: text(&meta.namespace),
            uid: text(&meta.uid),
            generation: meta.generation,
            labels: shared(&LABELS, borrowed(meta.labels.as_ref())),
            owner_references: shared(&OWNERS, borrowed(meta.owner_references.as_ref())),
            finalizers: meta.finalizers.clone().unwrap_or_default(),
            creation_timestamp: time(&meta.creation_timestamp),
            deletion_timestamp: time(&meta.deletion_timestamp),
        }
    }
}

/// Shared by all values.
static NO_META: LazyLock<Arc<Meta>> = LazyLock::new(Arc::default);

/// See [`Entry::brief`].
type Brief = Arc<dyn Any + Send + Sync>;

/// A per-thread cache of recently decoded values, for interning.
type Recent<T> = RefCell<VecDeque<Arc<T>>>;

thread_local! {
    static LABELS: Recent<BTreeMap<String, String>> = const { RefCell::new(VecDeque::new()) };
    static OWNERS: Recent<Vec<OwnerReference>> = const { RefCell::new(VecDeque::new()) };
}

/// Interns `value`: returns an equal cached value, or else `value` itself.
fn shared<T: PartialEq + Clone>(recent: &'static LocalKey<Recent<T>>, value: Cow<'_, T>) -> Arc<T> {
    const REMEMBERED: usize = 16;
    recent.with_borrow_mut(|recent| {
        if let Some(same) = recent.iter().find(|known| ***known == *value) {
            return same.clone();
        }
        recent.truncate(REMEMBERED - 1);
        let value = Arc::new(value.into_owned());
        recent.push_front(value.clone());
        value
    })
}

fn borrowed<T: Clone + Default>(value: Option<&T>) -> Cow<'_, T> {
    value.map_or_else(|| Cow::Owned(T::default()), Cow::Borrowed)
}

/// The items without spare capacity.
fn fitted<T>(items: Option<Vec<T>>) -> Vec<T> {
    let mut items = items.unwrap_or_default();
    items.shrink_to_fit();
    items
}

fn fingerprint(json: &[u8]) -> Fingerprint {
    use sha2::Digest as _;
    let mut fingerprint = [0; 16];
    let digest = sha2::Sha256::digest(json);
    fingerprint.copy_from_slice(&digest[..16]);
    Fingerprint(fingerprint)
}

/// An entry's decoded object.
#[derive(Default)]
enum DecodedObject {
    /// Not decoded yet. The first read caches the object.
    #[default]
    NotDecoded,
    Kept {
        object: Arc<dyn Any + Send + Sync>,
        /// Whether it was used since the last call of [`Entry::drop_decoded_if_idle`].
        is_used: bool,
    },
    /// Evicted after newer objects were written. The next read decodes without caching; the one after it caches again.
    Dropped,
    /// The entry was replaced a while ago. The object is decoded on each read and never cached.
    NeverKept,
}

/// An object at one revision.
pub struct Entry {
    pub key: Key,
    pub revision: Revision,
    /// The revision at which the JSON was written. For a deletion event, this is before `revision`.
    pub written: Revision,
    pub meta: Arc<Meta>,
    /// Canonical JSON with `metadata.resourceVersion`, exactly as GET returns it.
    pub json: Bytes,
    /// As in [`Draft::revision_at`].
    pub(super) revision_at: u32,
    /// Locked while decoding, so that readers never decode the same revision twice at the same time.
    typed: Mutex<DecodedObject>,
    brief: OnceLock<Brief>,
    /// Caches [`Entry::object_size`]; 0 until its first call.
    object_size: AtomicU32,
}

impl Entry {
    /// The entry of `draft`, written at `revision`.
    pub fn new(key: Key, revision: Revision, draft: &Draft) -> Self {
        let json = match draft.revision_at {
            0 => draft.json.clone(),
            at => metadata_json::insert(&draft.json, at as usize, revision).into(),
        };
        Self {
            key,
            revision,
            written: revision,
            meta: draft.meta.clone(),
            json,
            revision_at: draft.revision_at,
            typed: Mutex::default(),
            object_size: AtomicU32::new(0),
            brief: draft.brief.clone().map_or_else(OnceLock::new, OnceLock::from),
        }
    }

    /// Restores an entry from disk. `json` already contains its revision.
    pub(super) fn stored(
        key: Key,
        revision: Revision,
        revision_at: u32,
        json: Bytes,
    ) -> Result<Self, serde_json::Error> {
        let meta = match metadata_json::find(&json, metadata_json::REVISION) {
            Some(place) => Arc::new(Meta::decode(&json[place.metadata])?),
            None => NO_META.clone(),
        };
        Ok(Self {
            key,
            revision,
            written: revision,
            meta,
            json,
            revision_at,
            typed: Mutex::default(),
            object_size: AtomicU32::new(0),
            brief: OnceLock::new(),
        })
    }

    /// The fingerprint of the draft that the entry was made from.
    pub(super) fn fingerprint(&self) -> Fingerprint {
        match self.revision_at as usize {
            0 => fingerprint(&self.json),
            at => fingerprint(&metadata_json::remove(&self.json, at, self.revision)),
        }
    }

    /// The same object with another revision, as a deletion event reports it.
    pub(super) fn at(&self, revision: Revision) -> Self {
        let json = match self.revision_at as usize {
            0 => self.json.clone(),
            at => metadata_json::insert(&metadata_json::remove(&self.json, at, self.revision), at, revision)
                .into(),
        };
        Self {
            key: self.key.clone(),
            revision,
            written: self.written,
            meta: self.meta.clone(),
            json,
            revision_at: self.revision_at,
            typed: Mutex::default(),
            object_size: AtomicU32::new(0),
            brief: self.brief.clone(),
        }
    }

    /// The bytes that the object counts towards a quota. Many small maps take far more memory than text once they are decoded,
    /// so they count for more.
    pub fn object_size(&self) -> u64 {
        /// The key, the decoded metadata and the entries in indexes.
        const OVERHEAD_BYTES: usize = 1 << 10;
        /// The estimate is for untyped JSON. Ordinary objects take less, and are not decoded most of the time.
        const ESTIMATE_DIVISOR: usize = 4;
        let mut size = self.object_size.load(Relaxed);
        if size == 0 {
            let bytes = self.json.len().max(json_memory::estimate(&self.json) / ESTIMATE_DIVISOR);
            size = u32::try_from(bytes + OVERHEAD_BYTES).unwrap_or(u32::MAX);
            self.object_size.store(size, Relaxed);
        }
        size.into()
    }

    /// `metadata.managedFields` as JSON.
    pub fn managed_fields(&self) -> Option<&[u8]> {
        let value = metadata_json::find(&self.json, metadata_json::MANAGED_FIELDS)?.value?;
        Some(&self.json[value])
    }

    /// The object's JSON without `metadata.managedFields`.
    pub fn plain_json(&self) -> Cow<'_, [u8]> {
        match self.plain_parts() {
            [[], all] => Cow::Borrowed(all),
            parts => Cow::Owned(parts.concat()),
        }
    }

    /// As [`Entry::plain_json`], in two slices to concatenate. Without `managedFields`, the first is empty.
    pub fn plain_parts(&self) -> [&[u8]; 2] {
        match metadata_json::find(&self.json, metadata_json::MANAGED_FIELDS).and_then(|place| place.existing)
        {
            None => [&[], &self.json],
            Some(range) => [&self.json[..range.start], &self.json[range.end..]],
        }
    }

    /// The JSON of `metadata` without `managedFields`; `None` if the object has no metadata.
    pub fn plain_metadata(&self) -> Option<Cow<'_, [u8]>> {
        let place = metadata_json::find(&self.json, metadata_json::MANAGED_FIELDS)?;
        let metadata = place.metadata;
        Some(match place.existing {
            None => Cow::Borrowed(&self.json[metadata]),
            Some(range) => {
                let (before, after) = (metadata.start..range.start, range.end..metadata.end);
                Cow::Owned([&self.json[before], &self.json[after]].concat())
            }
        })
    }

    /// The decoded object, without `metadata.managedFields`. It is decoded once and shared. To save memory,
    /// it is dropped and decoded again later if it was not used for a while, if many newer objects were
    /// written, or if the entry was replaced long ago.
    pub fn typed<T: Object>(&self) -> Result<Arc<T>, serde_json::Error> {
        let mut typed = self.typed.lock();
        if let DecodedObject::Kept { object, is_used } = &mut *typed
            && let Ok(object) = object.clone().downcast::<T>()
        {
            *is_used = true;
            return Ok(object);
        }
        let mut object: T = naru_model::json::from_slice(&self.plain_json())?;
        naru_model::pod::compact_if_pod(&mut object);
        let object = Arc::new(object);
        match *typed {
            // All callers request the same type, so the first one decides.
            DecodedObject::NotDecoded => {
                *typed = DecodedObject::Kept { object: object.clone(), is_used: true }
            }
            DecodedObject::Dropped => *typed = DecodedObject::NotDecoded,
            DecodedObject::Kept { .. } | DecodedObject::NeverKept => {}
        }
        Ok(object)
    }

    /// Stores a decoded object, so that the next caller need not decode it. `object` must equal what decoding
    /// would give; its revision is set here.
    pub fn keep<T: Object>(&self, mut object: T) {
        object.metadata_mut().resource_version = Some(self.revision.0.to_string());
        debug_assert!(naru_model::json::from_slice::<T>(&self.plain_json()).is_ok_and(|read| read == object));
        let mut typed = self.typed.lock();
        if let DecodedObject::NotDecoded = *typed {
            *typed = DecodedObject::Kept { object: Arc::new(object), is_used: true };
        }
    }

    /// A summary of the object, decoded once and cached for the entry's lifetime. Use it for fields that are read often
    /// across all objects of a kind. Only one type `B` per kind is cached; others are decoded on each call. `B` must
    /// not contain the revision.
    pub fn brief<B: DeserializeOwned + Send + Sync + 'static>(&self) -> Result<Arc<B>, serde_json::Error> {
        if let Some(brief) = self.brief.get()
            && let Ok(brief) = brief.clone().downcast::<B>()
        {
            return Ok(brief);
        }
        let brief = Arc::new(serde_json::from_slice::<B>(&self.json)?);
        // If another caller was faster, its result is the same.
        let _ = self.brief.set(brief.clone());
        Ok(brief)
    }

    /// Drops the decoded object if it was not used since the last call.
    pub(super) fn drop_decoded_if_idle(&self) {
        let mut typed = self.typed.lock();
        match &mut *typed {
            DecodedObject::Kept { is_used: false, .. } => *typed = DecodedObject::NotDecoded,
            DecodedObject::Kept { is_used, .. } => *is_used = false,
            DecodedObject::NotDecoded | DecodedObject::Dropped | DecodedObject::NeverKept => {}
        }
    }

    /// Drops the decoded object, and keeps none until it was requested twice. Does nothing if it is being decoded now.
    pub(super) fn drop_decoded(&self) {
        if let Some(mut typed) = self.typed.try_lock() {
            *typed = DecodedObject::Dropped;
        }
    }

    /// Drops the decoded object and stops caching it.
    pub(super) fn stop_keeping_decoded(&self) {
        *self.typed.lock() = DecodedObject::NeverKept;
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Entry({} at {})", self.key.as_str(), self.revision.0)
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::{
        api::core::v1::{ConfigMap, Pod},
        apimachinery::pkg::apis::meta::v1::ObjectMeta,
    };
    use naru_model::PodBrief;

    use super::*;

    fn config_map() -> ConfigMap {
        ConfigMap {
            metadata: ObjectMeta {
                name: Some("settings".into()),
                namespace: Some("shop".into()),
                uid: Some("u-1".into()),
                generation: Some(3),
                resource_version: Some("999".into()),
                labels: Some([("app".to_owned(), "front".to_owned())].into()),
                finalizers: Some(vec!["a/b".into()]),
                creation_timestamp: Some(Time("2026-01-02T03:04:05Z".parse().unwrap())),
                ..Default::default()
            },
            data: Some([("metadata".to_owned(), "{\"resourceVersion\":\"1\"}".to_owned())].into()),
            ..Default::default()
        }
    }

    fn key() -> Key {
        Key::new("configmaps", "shop", "settings")
    }

    #[test]
    fn objects_with_the_same_labels_and_owners_share_them() {
        let meta = |name: &str, app: &str| {
            let json = format!(r#"{{"name":"{name}","labels":{{"app":"{app}"}}}}"#);
            Meta::decode(json.as_bytes()).unwrap()
        };
        let (one, other, odd) = (meta("a", "x"), meta("b", "x"), meta("c", "y"));
        assert!(
            Arc::ptr_eq(&one.labels, &other.labels)
                && Arc::ptr_eq(&one.owner_references, &odd.owner_references)
        );
        assert_eq!((&*odd.labels["app"], &*one.labels["app"]), ("y", "x"));
        // Values are right even after the shared ones were replaced in between.
        for number in 0..100 {
            assert_eq!(meta("d", &number.to_string()).labels["app"], number.to_string());
        }
        assert_eq!(meta("e", "x").labels, one.labels);
    }

    #[test]
    fn a_stored_entry_is_canonical_json_with_its_resource_version() {
        let mut object = config_map();
        let entry = Entry::new(key(), Revision(17), &Draft::new(&object).unwrap());
        object.metadata.resource_version = Some("17".into());
        assert_eq!(entry.json, serde_json::to_vec(&object).unwrap());
        assert_eq!(*entry.typed::<ConfigMap>().unwrap(), object);
    }

    #[test]
    fn a_typed_object_and_its_json_value_make_the_same_draft() {
        let mut object = config_map();
        // JSON has whole seconds, so metadata of a typed object must drop the fractions, too.
        let time = |text: &str| Some(Time(text.parse().expect("a time")));
        object.metadata.creation_timestamp = time("2026-01-02T03:04:05.678Z");
        object.metadata.deletion_timestamp = time("2026-01-02T04:00:00.999999Z");
        object.metadata.owner_references =
            Some(vec![OwnerReference { name: "o".into(), ..Default::default() }]);
        let typed = Draft::new(&object).unwrap();
        let untyped = Draft::from_value(&serde_json::to_value(&object).unwrap()).unwrap();
        let as_value = |draft: &Draft| {
            let entry = Entry::new(key(), Revision(5), draft);
            serde_json::from_slice::<serde_json::Value>(&entry.json).unwrap()
        };
        assert_eq!(as_value(&typed), as_value(&untyped));
        assert_eq!(typed.meta, untyped.meta);
    }

    #[test]
    fn a_pod_brief_is_the_same_from_a_typed_pod_and_from_json() {
        let time = "2026-01-02T03:04:05.678Z";
        let ports = serde_json::json!([{ "name": "http", "containerPort": 80 }]);
        let terminated = serde_json::json!({ "terminated": { "exitCode": 0, "finishedAt": time } });
        let pod = serde_json::json!({
            "metadata": { "name": "web-0" },
            "spec": { "nodeName": "n1", "containers": [{ "name": "c", "ports": ports }] },
            "status": {
                "conditions": [{ "type": "Ready", "status": "True", "lastTransitionTime": time }],
                "containerStatuses": [
                    { "name": "c", "image": "", "imageID": "", "ready": true, "restartCount": 2, "state": terminated },
                ],
            },
        });
        let pod: Pod = serde_json::from_value(pod).unwrap();
        let brief = |draft: &Draft| Entry::new(key(), Revision(1), draft).brief::<PodBrief>().unwrap();
        let at_hand = Draft::new(&pod).unwrap();
        let decoded = Draft::from_value(&serde_json::to_value(&pod).unwrap()).unwrap();
        assert!(at_hand.brief.is_some() && decoded.brief.is_none());
        assert_eq!(brief(&at_hand), brief(&decoded));
        assert!(brief(&decoded).ready_changed.is_some() && brief(&decoded).finished.is_some());
    }

    #[test]
    fn metadata_is_decoded() {
        let meta = Draft::new(&config_map()).unwrap().meta;
        assert_eq!((&*meta.name, &*meta.namespace, &*meta.uid), ("settings", "shop", "u-1"));
        assert_eq!((meta.generation, &*meta.labels["app"]), (Some(3), "front"));
        assert_eq!(meta.finalizers, ["a/b"]);
        assert_eq!(meta.creation_timestamp, Some("2026-01-02T03:04:05Z".parse().unwrap()));
        assert_eq!(meta.deletion_timestamp, None);
    }

    #[test]
    fn managed_fields_are_only_in_the_json_of_an_entry() {
        let managers = br#"[{"manager":"kubectl"}]"#;
        let mut object = config_map();
        let draft = Draft::new(&object).unwrap().with_managed_fields(managers);
        let entry = Entry::new(key(), Revision(17), &draft);
        assert_eq!(entry.managed_fields(), Some(&managers[..]));
        object.metadata.resource_version = Some("17".into());
        assert_eq!(entry.plain_json(), serde_json::to_vec(&object).unwrap());
        assert_eq!(*entry.typed::<ConfigMap>().unwrap(), object);
        object.metadata.managed_fields = Some(serde_json::from_slice(managers).expect("managers"));
        assert_eq!(entry.json, serde_json::to_vec(&object).unwrap());
        assert_eq!(entry.at(Revision(18)).managed_fields(), Some(&managers[..]));
        let bare = Draft::new(&ConfigMap::default()).unwrap().with_managed_fields(managers);
        let bare = Entry::new(key(), Revision(1), &bare);
        assert!(
            bare.json
                .ends_with(br#""metadata":{"managedFields":[{"manager":"kubectl"}],"resourceVersion":"1"}}"#)
        );
    }

    #[test]
    fn metadata_of_the_wrong_type_is_refused() {
        let value = serde_json::json!({"metadata": {"finalizers": "none"}});
        assert!(Draft::from_value(&value).is_err());
    }

    #[test]
    fn a_value_without_metadata_is_stored_as_it_is() {
        let draft = Draft::from_value(&serde_json::json!({"port": 30000})).unwrap();
        let entry = Entry::new(key(), Revision(2), &draft);
        assert_eq!(entry.json, r#"{"port":30000}"#);
        assert_eq!(entry.at(Revision(3)).json, entry.json);
    }

    #[test]
    fn the_typed_object_is_decoded_once() {
        let entry = Entry::new(key(), Revision(1), &Draft::new(&config_map()).unwrap());
        let (first, second) = (entry.typed::<ConfigMap>().unwrap(), entry.typed::<ConfigMap>().unwrap());
        assert!(Arc::ptr_eq(&first, &second));
        entry.stop_keeping_decoded();
        assert_eq!(entry.typed::<ConfigMap>().unwrap(), first);
    }

    #[test]
    fn a_decoded_object_is_dropped_if_unused_between_two_sweeps() {
        let entry = Entry::new(key(), Revision(1), &Draft::new(&config_map()).unwrap());
        let first = entry.typed::<ConfigMap>().unwrap();
        entry.drop_decoded_if_idle();
        assert!(Arc::ptr_eq(&first, &entry.typed::<ConfigMap>().unwrap()), "it was in use");
        entry.drop_decoded_if_idle();
        entry.drop_decoded_if_idle();
        assert_eq!(Arc::strong_count(&first), 1);
        let second = entry.typed::<ConfigMap>().unwrap();
        assert!(Arc::ptr_eq(&second, &entry.typed::<ConfigMap>().unwrap()), "it is kept again");
    }

    #[test]
    fn changing_the_revision_of_an_entry_changes_nothing_else() {
        let entry = Entry::new(key(), Revision(99), &Draft::new(&config_map()).unwrap());
        let later = entry.at(Revision(100));
        let mut object = (*entry.typed::<ConfigMap>().unwrap()).clone();
        object.metadata.resource_version = Some("100".into());
        assert_eq!(later.json, serde_json::to_vec(&object).unwrap());
        assert_eq!(later.at(Revision(99)).json, entry.json);
    }

    #[test]
    fn an_entry_round_trips_through_the_store() {
        let entry = Entry::new(key(), Revision(7), &Draft::new(&config_map()).unwrap());
        let again = Entry::stored(key(), Revision(7), entry.revision_at, entry.json.clone()).unwrap();
        assert_eq!((&again.meta, &again.json), (&entry.meta, &entry.json));
    }
}
