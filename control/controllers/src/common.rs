//! Helpers for several controllers: references, selectors, owners and times.

use std::time::Duration;

use k8s_openapi::{
    api::core::v1::{ObjectReference, Pod, PodTemplateSpec},
    apimachinery::pkg::apis::meta::v1::LabelSelector,
    jiff::{SignedDuration, Timestamp},
};
use naru_model::{Object, condition, owner::controller_reference, selector};
use serde::Serialize;
use serde_json::json;

use super::framework::{Action, Event, Report, Write, key_of};

const LONGEST_NAME: usize = 253;
/// The bytes of JSON that the objects which one reconcile makes from a template may have together.
const BURST_BYTES: usize = 1 << 20;

/// A reference to the object, as events and endpoints use it.
pub fn reference<T: Object>(object: &T) -> ObjectReference {
    let metadata = object.metadata();
    ObjectReference {
        api_version: Some(T::API_VERSION.into()),
        kind: Some(T::KIND.into()),
        namespace: metadata.namespace.clone(),
        name: metadata.name.clone(),
        uid: metadata.uid.clone(),
        resource_version: metadata.resource_version.clone(),
        field_path: None,
    }
}

/// Writes an event about the object, without any other change.
pub fn emit_event<T: Object>(object: &T, event: Event) -> Write {
    let report = Report { about: reference(object), success: Some(event), failure: None };
    Write::from(Action::EmitEvent).reported(report)
}

pub fn is_deleting<T: Object>(object: &T) -> bool {
    object.metadata().deletion_timestamp.is_some()
}

/// Whether the selector matches the object's labels. The selector must not be empty.
pub fn selects<T: Object>(selector: &LabelSelector, object: &T) -> bool {
    selector::matches_api(selector, object.metadata().labels.as_ref())
}

/// Makes `owner` the controller of `object`. Fails if the object was replaced in the meantime.
pub fn adopt<O: Object, T: Object>(owner: &O, object: &T) -> Write {
    let patch = json!({"metadata": {"uid": object.uid(), "ownerReferences": [controller_reference(owner)]}});
    Write::strategic_patch(key_of::<T>(object.namespace(), object.name()), patch)
}

/// Removes `owner` from the owners of `object`.
pub fn release<O: Object, T: Object>(owner: &O, object: &T) -> Write {
    let gone = json!({"$patch": "delete", "uid": owner.uid()});
    let patch = json!({"metadata": {"uid": object.uid(), "ownerReferences": [gone]}});
    Write::strategic_patch(key_of::<T>(object.namespace(), object.name()), patch)
}

/// The time since which the pod has been ready; `None` if it is not.
pub fn ready_since(pod: &Pod) -> Option<Timestamp> {
    let conditions = pod.status.as_ref()?.conditions.as_ref();
    let condition = condition::find(conditions, "Ready").filter(|condition| condition.status == "True")?;
    condition.last_transition_time.as_ref().map(|time| time.0)
}

/// The time from `now` until `then`; zero if `then` has passed.
pub fn until(then: Timestamp, now: Timestamp) -> Duration {
    Duration::try_from(then.duration_since(now)).unwrap_or_default()
}

/// The time `delay` after `then`, or the latest time that exists. Objects can hold any time and any delay.
pub fn later(then: Timestamp, delay: impl TryInto<SignedDuration>) -> Timestamp {
    then.saturating_add(delay.try_into().unwrap_or(SignedDuration::MAX)).unwrap_or(Timestamp::MAX)
}

/// The number of objects that one reconcile may make from `template`: `max`, or fewer of a large one, but at least one.
/// Each is a copy, in the plan or on its way through the API server, before any quota can refuse it.
pub fn burst(template: &impl Serialize, max: usize) -> usize {
    let bytes = serde_json::to_vec(template).map_or(1, |json| json.len());
    (BURST_BYTES / bytes).max(1).min(max)
}

/// The count, or `None` for zero, which the API omits.
pub fn nonzero(count: i32) -> Option<i32> {
    (count != 0).then_some(count)
}

/// The name of an object that belongs to another: the owner's name, shortened if necessary, followed by `suffix`.
pub fn derived_name(owner: &str, suffix: &str) -> String {
    let start: String = owner.chars().take(LONGEST_NAME.saturating_sub(suffix.len())).collect();
    // Dots separate DNS labels, which cannot be empty or end in a dash.
    [start.trim_end_matches(['.', '-']), suffix].concat()
}

/// The collision count after another collision of names.
pub fn next_collision(collisions: Option<i32>) -> i32 {
    collisions.unwrap_or(0).checked_add(1).unwrap_or(0)
}

/// A short hash for the names of objects that belong to a template. It may differ from Kubernetes' hash,
/// because ReplicaSets and revisions are found by comparing templates.
pub fn template_hash(template: &PodTemplateSpec, collisions: Option<i32>) -> String {
    const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
    let mut text = serde_json::to_vec(template).unwrap_or_default();
    if let Some(collisions) = collisions {
        text.extend(collisions.to_le_bytes());
    }
    let fnv = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
    let hash = text.iter().fold(0x811c_9dc5, fnv);
    // Replace the digits by letters that cannot form words.
    hash.to_string().bytes().map(|digit| char::from(ALPHABET[usize::from(digit) % ALPHABET.len()])).collect()
}
