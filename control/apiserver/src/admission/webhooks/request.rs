//! The description of a request that webhooks and policies evaluate.

use std::{collections::BTreeMap, sync::Arc};

use naru_access::auth::Authorizer;
use naru_apimachinery::{AnyObject, Kinds, Served};
use naru_model::ApiError;
use naru_store::{Entry, Key, Snapshot};
use serde_json::Value;

use crate::{
    admission::matching::{Criteria, Namespace, Operation, Resource, Subject},
    registry::{ApiCall, scale_value},
};

type Labels = BTreeMap<String, String>;

static NO_LABELS: Labels = Labels::new();

/// A request, as webhooks and policies see it.
pub(in crate::admission) struct AdmissionRequest<'a> {
    pub call: &'a ApiCall<'a>,
    pub kinds: &'a Kinds,
    /// The authorizer for conditions that use `authorizer`.
    pub authorizer: &'a Arc<Authorizer>,
    pub operation: Operation,
    pub subresource: &'a str,
    /// The object's name as the client sent it; "" if the server generates it.
    pub name: String,
    pub shape: Shape<'a>,
    /// The stored object that the request replaces or deletes.
    pub old: Option<&'a dyn AnyObject>,
    /// `CreateOptions`, `UpdateOptions`, …
    pub options: Value,
    /// The Namespace that contains the object, or that is the object.
    namespace: Option<Arc<Entry>>,
    equivalents: Vec<Resource<'a>>,
}

/// The `object` that is sent to webhooks.
#[derive(Clone, Copy)]
pub(in crate::admission) enum Shape<'a> {
    /// The object itself.
    Whole,
    /// The object's `Scale`.
    Scale,
    /// A subresource payload of this type: an eviction, a binding or connect options.
    Message(Type<'a>),
}

/// The new object or subresource payload of a request.
#[derive(Clone, Copy)]
pub(in crate::admission) enum Content<'o> {
    /// The object is deleted.
    Nothing,
    Object(&'o dyn AnyObject),
    /// A subresource payload, with its `apiVersion` and `kind`.
    Message(&'o Value),
}

impl Content<'_> {
    /// The object's name; `None` if there is no object.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Object(object) => Some(object.name()),
            Self::Nothing | Self::Message(_) => None,
        }
    }
}

/// Group, version and kind.
#[derive(Clone, Copy)]
pub(in crate::admission) struct Type<'a> {
    pub group: &'a str,
    pub version: &'a str,
    pub kind: &'a str,
}

impl<'a> Type<'a> {
    /// The type that `value` states in `apiVersion` and `kind`.
    pub fn of(value: &'a Value) -> Self {
        let text = |field: &str| value[field].as_str().unwrap_or_default();
        let (group, version) = text("apiVersion").split_once('/').unwrap_or(("", text("apiVersion")));
        Self { group, version, kind: text("kind") }
    }
}

/// The request data that the caller must supply to [`AdmissionRequest::new`].
pub(in crate::admission) struct RequestParts<'a> {
    pub operation: Operation,
    pub subresource: &'a str,
    pub name: String,
    pub shape: Shape<'a>,
    pub old: Option<&'a dyn AnyObject>,
    pub options: Value,
}

impl<'a> AdmissionRequest<'a> {
    pub fn new(
        call: &'a ApiCall<'a>,
        kinds: &'a Kinds,
        view: &Snapshot,
        authorizer: &'a Arc<Authorizer>,
        parts: RequestParts<'a>,
    ) -> Self {
        let RequestParts { operation, subresource, name, shape, old, options } = parts;
        let namespace = if is_namespaces(call.served) { name.as_str() } else { call.namespace };
        let namespace = view.get(&Key::new("namespaces", "", namespace)).filter(|_| !namespace.is_empty());
        let is_equivalent = |other: &&Arc<Served>| {
            !other.is_virtual && (subresource.is_empty() || other.has_subresource(subresource))
        };
        let same = kinds.of_storage(&call.served.storage).iter().filter(is_equivalent);
        let equivalents = same.map(|served| resource(served)).collect();
        Self {
            call,
            kinds,
            authorizer,
            operation,
            subresource,
            name,
            shape,
            old,
            options,
            namespace,
            equivalents,
        }
    }

    /// The resource and version in which a webhook or policy with `criteria` sees the request; `None` if they do not
    /// match. `content` is the new object.
    pub fn matches(&self, criteria: &Criteria, content: Content<'_>) -> Result<Option<&'a Served>, ApiError> {
        let own = self.call.served;
        let message_labels = match content {
            Content::Message(message) => labels_of(message),
            _ => None,
        };
        let labels = match content {
            Content::Nothing => None,
            Content::Object(object) => Some(self.labels(object)),
            Content::Message(_) => message_labels.as_ref(),
        };
        let subject = Subject {
            operation: self.operation,
            resource: resource(own),
            subresource: self.subresource,
            name: &self.name,
            equivalents: &self.equivalents,
            labels,
            old_labels: self.old.map(|old| self.labels(old)),
            namespace: self.matched_namespace(content),
        };
        let matched = criteria.matches(&subject).map_err(|_| ApiError::NotFound {
            resource: "namespaces".into(),
            name: self.call.namespace.into(),
        })?;
        Ok(matched.map(|matched| {
            let other = self.kinds.find(matched.group, matched.version, matched.plural);
            other.filter(|_| matched != subject.resource).map_or(own, |other| &**other)
        }))
    }

    /// The name of the Namespace that contains the object, or that is the object; "" if the object is
    /// cluster-scoped.
    pub fn namespace_name(&self) -> &str {
        if is_namespaces(self.call.served) { &self.name } else { self.call.namespace }
    }

    /// The Namespace that contains the object; `None` if the object is itself one.
    pub fn containing_namespace(&self) -> Option<&Arc<Entry>> {
        self.namespace.as_ref().filter(|_| !is_namespaces(self.call.served))
    }

    fn labels<'o>(&self, object: &'o dyn AnyObject) -> &'o Labels {
        match self.shape {
            Shape::Whole => object.meta().labels.as_ref().unwrap_or(&NO_LABELS),
            Shape::Scale | Shape::Message(_) => &NO_LABELS,
        }
    }

    fn matched_namespace<'o>(&'o self, content: Content<'o>) -> Namespace<'o> {
        let stored = self.namespace.as_ref().map(|entry| &*entry.meta.labels);
        if is_namespaces(self.call.served) {
            // For a write of a Namespace, its new labels count.
            let written = match content {
                Content::Object(object) if self.subresource.is_empty() => Some(self.labels(object)),
                _ => None,
            };
            return written.or(stored).map_or(Namespace::Missing, Namespace::Itself);
        }
        if self.call.served.info.namespaced {
            return stored.map_or(Namespace::Missing, Namespace::In);
        }
        Namespace::None
    }

    /// The new object as JSON, in the resource and version of `served`.
    pub fn shown(&self, served: &Served, content: Content<'_>) -> Result<Value, ApiError> {
        let value = match (content, self.shape) {
            (Content::Nothing, _) => Ok(Value::Null),
            (Content::Message(message), _) => Ok(message.clone()),
            (Content::Object(object), Shape::Scale) => scale_value(&*self.call.served.kind, object),
            (Content::Object(object), _) => self.call.served.convert_to(served, object),
        };
        value.map_err(|error| ApiError::Internal(format!("cannot show the object to a webhook: {error}")))
    }

    /// Decodes `value` back into an object: the inverse of [`Self::shown`]. `before` is the object before mutation.
    pub fn read(
        &self,
        served: &Served,
        value: Value,
        before: &dyn AnyObject,
    ) -> Result<Box<dyn AnyObject>, ApiError> {
        match self.shape {
            Shape::Whole | Shape::Message(_) => self.call.served.convert_from(served, &value),
            Shape::Scale => {
                let replicas = value["spec"]["replicas"].as_i64().and_then(|count| i32::try_from(count).ok());
                let mut object = before.boxed();
                self.call.served.kind.set_scale(&mut *object, replicas.unwrap_or(0));
                Ok(object)
            }
        }
    }

    /// The type of `object` in a review, in the resource and version of `served`.
    pub fn type_of<'t>(&'t self, served: &'t Served) -> Type<'t> {
        match self.shape {
            Shape::Whole => {
                Type { group: served.info.group, version: served.info.version, kind: served.info.kind }
            }
            Shape::Scale => Type { group: "autoscaling", version: "v1", kind: "Scale" },
            Shape::Message(type_) => type_,
        }
    }
}

/// The labels of a message, if it has metadata.
fn labels_of(message: &Value) -> Option<Labels> {
    let labels = message.get("metadata")?.get("labels").and_then(Value::as_object);
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    Some(labels.into_iter().flatten().map(|(key, value)| (key.clone(), text(value))).collect())
}

fn resource(served: &Served) -> Resource<'static> {
    Resource { group: served.info.group, version: served.info.version, plural: served.info.plural }
}

fn is_namespaces(served: &Served) -> bool {
    served.info.plural == "namespaces" && served.info.group.is_empty()
}
