//! An index for the selectors that every `naru deploy` sends, so that its time does not depend on other applications.
//!
//! An object is in at most one bucket: an event if it may be a warning, any other object by its label
//! `app.kubernetes.io/instance`. A bucket may also have objects that do not match, so readers still apply their selectors.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

use naru_model::selector::{FieldSelector, Operator, Selector};

use super::Entry;

const EVENTS: &str = "events";
const INSTANCE: &str = "app.kubernetes.io/instance";
const WARNING: &str = "Warning";

/// A subset of a resource's objects, which [`super::Snapshot::range_in`] finds without reading the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexBucket(u64);

impl IndexBucket {
    const WARNINGS: Self = Self(0);

    /// The bucket with all objects of `resource` that match both selectors. `None` if the index does not help.
    pub fn for_selectors(resource: &str, labels: &Selector, fields: &FieldSelector) -> Option<Self> {
        if resource == EVENTS {
            return (fields.required("type") == Some(WARNING)).then_some(Self::WARNINGS);
        }
        let mut requirements =
            labels.requirements().iter().filter(|requirement| requirement.key() == INSTANCE);
        requirements.find_map(|requirement| match (requirement.operator(), requirement.values()) {
            (Operator::Equals | Operator::DoubleEquals | Operator::In, [name]) => {
                Some(Self::of_instance(name))
            }
            _ => None,
        })
    }

    /// The bucket with all objects, other than events, that have these labels. `None` if the index does not help.
    pub fn for_labels(labels: &BTreeMap<String, String>) -> Option<Self> {
        labels.get(INSTANCE).map(String::as_str).map(Self::of_instance)
    }

    pub(super) fn of(entry: &Entry) -> Option<Self> {
        if entry.key.resource() == EVENTS {
            return memchr::memmem::find(&entry.json, WARNING.as_bytes()).map(|_| Self::WARNINGS);
        }
        Self::for_labels(&entry.meta.labels)
    }

    fn of_instance(name: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        Self(hasher.finish())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;
    use crate::{Draft, Key, Revision, Scope, Snapshot};

    fn put(view: &mut Snapshot, key: &str, object: &Value) {
        let draft = Draft::from_value(object).unwrap();
        view.put(Arc::new(Entry::new(Key::from_text(key), Revision(1), &draft)));
    }

    fn bucket(resource: &str, labels: &str, fields: &str) -> Option<IndexBucket> {
        let (labels, fields) = (Selector::parse(labels).unwrap(), FieldSelector::parse(fields).unwrap());
        IndexBucket::for_selectors(resource, &labels, &fields)
    }

    fn names(
        view: &Snapshot,
        scope: &Scope,
        after: Option<&str>,
        bucket: Option<IndexBucket>,
    ) -> Vec<String> {
        let after = after.map(Key::from_text);
        view.range_in(scope, after.as_ref(), bucket).map(|entry| entry.key.name().to_owned()).collect()
    }

    #[test]
    fn a_bucket_follows_changes_of_labels_and_deletions() {
        let pod = |instance: &str| json!({ "metadata": { "labels": { INSTANCE: instance } } });
        let mut view = Snapshot::default();
        for key in ["pods/a/p1", "pods/a/p2", "pods/a/p3", "pods/a/p4", "pods/b/p5"] {
            put(&mut view, key, &pod("shop"));
        }
        let before = view.clone();
        put(&mut view, "pods/a/p1", &pod("shop"));
        put(&mut view, "pods/a/p2", &pod("blog"));
        view.remove(&Key::from_text("pods/a/p3"));
        put(&mut view, "pods/a/p3", &json!({ "metadata": { "name": "p3" } }));

        let of = |name: &str| bucket("pods", &format!("tier=web,{INSTANCE}={name}"), "spec.nodeName=amber");
        let (all, first) = (Scope::all("pods"), Scope::namespace("pods", "a"));
        assert_eq!(names(&view, &all, None, of("shop")), ["p1", "p4", "p5"]);
        assert_eq!(names(&view, &all, None, of("blog")), ["p2"]);
        assert_eq!(names(&view, &first, Some("pods/a/p1"), of("shop")), ["p4"]);
        assert_eq!(names(&before, &first, None, of("shop")), ["p1", "p2", "p3", "p4"]);
    }

    #[test]
    fn events_are_indexed_by_their_type_and_not_by_labels() {
        let mut view = Snapshot::default();
        for (key, kind) in [("events/a/started", "Normal"), ("events/a/failed", "Warning")] {
            put(&mut view, key, &json!({ "metadata": { "labels": { INSTANCE: "shop" } }, "type": kind }));
        }
        let (all, labels) = (Scope::all("events"), format!("{INSTANCE}=shop"));
        assert_eq!(names(&view, &all, None, bucket("events", &labels, "type=Warning")), ["failed"]);
        assert_eq!(
            names(&view, &all, None, bucket("events", &labels, "type!=Warning")),
            ["failed", "started"]
        );
    }

    #[test]
    fn a_selector_that_allows_several_instances_has_no_bucket() {
        for rest in ["", "!=shop", " in (shop,blog)", " notin (shop)"] {
            assert_eq!(bucket("pods", &format!("{INSTANCE}{rest}"), "type=Warning"), None, "{rest}");
        }
    }
}
