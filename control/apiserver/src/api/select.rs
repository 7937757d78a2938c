//! Selects the objects of a collection that match a request.

use std::sync::Arc;

use naru_apimachinery::Served;
use naru_model::{
    ApiError,
    selector::{FieldSelector, Selector},
};
use naru_store::{Entry, IndexBucket, Scope};

use super::query::Query;
use crate::registry::ApiCall;

/// The label and field selectors of a request, and the range of keys in which objects can match.
pub struct Filter {
    served: Arc<Served>,
    labels: Selector,
    fields: FieldSelector,
    is_everything: bool,
    /// A text that the JSON of each matching object contains.
    required_text: Option<String>,
    pub scope: Scope,
    /// The bucket of the store's index that has all matching objects.
    pub bucket: Option<IndexBucket>,
}

impl Filter {
    pub fn new(served: &Arc<Served>, call: &ApiCall<'_>, query: &Query<'_>) -> Result<Self, ApiError> {
        let labels = match query.text("labelSelector") {
            "" => Selector::everything(),
            text => Selector::parse(text).map_err(|error| ApiError::BadRequest(error.to_string()))?,
        };
        let fields = match query.text("fieldSelector") {
            "" => FieldSelector::default(),
            text => FieldSelector::parse(text).map_err(|error| ApiError::BadRequest(error.to_string()))?,
        };
        check_fields(served, &fields)?;
        // The watch of a single object, with its name in the URL.
        let fields = if call.name.is_empty() { fields } else { only(call.name, fields)? };
        let named = fields.required("metadata.name");
        let within = fields.required("metadata.namespace").filter(|_| call.namespace.is_empty());
        let namespace = match (served.info.namespaced, call.namespace) {
            (false, _) => Some(""),
            (true, "") => within,
            (true, namespace) => Some(namespace),
        };
        let scope = Scope {
            resource: served.storage.clone(),
            // A cluster-scoped resource has only the namespace "", which is needed to look up a single object
            // by its key.
            namespace: namespace.filter(|namespace| !namespace.is_empty() || named.is_some()).map(Into::into),
            name: named.map(Into::into),
        };
        let is_everything = labels.is_everything() && fields.is_everything();
        let required_text = required_text(&served.storage, &fields);
        let bucket = IndexBucket::for_selectors(&served.storage, &labels, &fields);
        Ok(Self { served: served.clone(), labels, fields, is_everything, required_text, scope, bucket })
    }

    /// Whether all objects in the range match.
    pub fn is_everything(&self) -> bool {
        self.is_everything
    }

    pub fn matches(&self, entry: &Entry) -> bool {
        self.is_everything
            || (self.labels.matches(&*entry.meta.labels)
                && self.required_text.as_deref().is_none_or(|text| contains(entry, text))
                && self.fields.matches(|field| match field {
                    "metadata.name" => entry.meta.name.clone(),
                    "metadata.namespace" => entry.meta.namespace.clone(),
                    other => self.served.field(entry, other),
                }))
    }
}

/// The longest value that the selector requires of an event, if JSON has it unescaped.
///
/// Events are the most numerous objects, and `kubectl describe` selects a few. A search for the value saves
/// decoding the others. Other kinds have computed fields, whose values need not be in their JSON.
fn required_text(resource: &str, fields: &FieldSelector) -> Option<String> {
    let is_plain =
        |value: &&String| value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    let terms = fields.terms().iter().filter(|term| term.is_equal && resource == "events");
    terms.map(|term| &term.value).filter(is_plain).max_by_key(|value| value.len()).cloned()
}

fn contains(entry: &Entry, text: &str) -> bool {
    str::from_utf8(&entry.json).is_ok_and(|json| json.contains(text))
}

/// Restricts `fields` to the object `name`. Rejects any selector other than one for this name.
fn only(name: &str, fields: FieldSelector) -> Result<FieldSelector, ApiError> {
    if fields.is_everything() {
        return Ok(FieldSelector::equal("metadata.name", name));
    }
    if fields.required("metadata.name") == Some(name) {
        return Ok(fields);
    }
    Err(ApiError::BadRequest("fieldSelector metadata.name doesn't match requested name".into()))
}

fn check_fields(served: &Served, fields: &FieldSelector) -> Result<(), ApiError> {
    let known = served.field_names();
    for term in fields.terms() {
        let field = term.field.as_str();
        if matches!(field, "metadata.name" | "metadata.namespace") || known.contains(&field) {
            continue;
        }
        return Err(ApiError::BadRequest(if known.is_empty() && !served.kind.is_custom() {
            format!(
                "\"{field}\" is not a known field selector: only \"metadata.name\", \"metadata.namespace\""
            )
        } else {
            format!("field label not supported: {field}")
        }));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_values_that_events_must_have_are_searched_for() {
        let text = |resource, selector| required_text(resource, &FieldSelector::parse(selector).unwrap());
        assert_eq!(text("events", "type=Warning,involvedObject.kind=Pod").as_deref(), Some("Warning"));
        assert_eq!(text("events", "type!=Warning"), None);
        assert_eq!(text("events", "reason=say \"no\""), None);
        assert_eq!(text("pods", "spec.hostNetwork=false"), None);
    }
}
