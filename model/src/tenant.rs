//! The labels and annotations with which an administrator makes a namespace a tenant's, and configures it.
//!
//! They are all on the Namespace, which tenants cannot write.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Namespace, Node};

use crate::{
    quantity::Quantity,
    validation::names::{label_value, qualified_name},
};

/// The label that makes a namespace a tenant's, with the value `true`.
pub const LABEL: &str = crate::pod::TENANT_MARK.0;

/// The label that lets a tenant run Linux images, with the value `true`.
pub const ALLOW_LINUX: &str = "naru.dev/allow-linux";

/// The label of a suspended tenant, with the value `true`.
pub const SUSPENDED: &str = "naru.dev/suspended";

/// The annotation with the labels of the nodes that may run a tenant's pods, such as `pool=tenants,zone=a`.
pub const NODE_SELECTOR: &str = "scheduler.alpha.kubernetes.io/node-selector";

/// The limit for the objects of a tenant, unless a ResourceQuota sets `naru.dev/object-bytes`.
pub const DEFAULT_OBJECT_BYTES: u64 = 32 << 20;

/// The annotation with the size limit of a namespace's images.
pub const IMAGE_BYTES: &str = "naru.dev/image-bytes";

/// The default of [`IMAGE_BYTES`].
pub const DEFAULT_IMAGE_BYTES: u64 = 2 << 30;

/// A tenant with fewer bytes above its requests has hardly caused a node's shortage.
const MIN_OVERUSE: u64 = 64 << 20;

type Labels = BTreeMap<String, String>;

/// A value of [`NODE_SELECTOR`] that cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{term:?} is not valid in a node selector: write KEY=VALUE for each label once, separated by commas")]
pub struct NodeSelectorError {
    term: String,
}

/// Whether a namespace with these labels is a tenant's.
pub fn is_tenant<'a>(labels: impl Into<Option<&'a Labels>>) -> bool {
    is_true(labels.into(), LABEL)
}

/// Whether a namespace with these labels may run Linux images. Only tenants need a permission.
pub fn allows_linux<'a>(labels: impl Into<Option<&'a Labels>>) -> bool {
    let labels = labels.into();
    !is_tenant(labels) || is_true(labels, ALLOW_LINUX)
}

/// Whether a namespace with these labels is that of a suspended tenant.
pub fn is_suspended<'a>(labels: impl Into<Option<&'a Labels>>) -> bool {
    let labels = labels.into();
    is_tenant(labels) && is_true(labels, SUSPENDED)
}

/// Whether a namespace must serve, run and read nothing: it is that of a tenant that is suspended or being deleted.
pub fn is_stopped<'a>(labels: impl Into<Option<&'a Labels>>, is_being_deleted: bool) -> bool {
    let labels = labels.into();
    is_suspended(labels) || (is_being_deleted && is_tenant(labels))
}

/// Whether a namespace with these labels enforces the Pod Security Standard `restricted`, as every tenant's does.
pub fn is_restricted(labels: &Labels) -> bool {
    is_tenant(labels)
        || labels.get("pod-security.kubernetes.io/enforce").is_some_and(|level| level == "restricted")
}

/// Whether the namespace's pods and volumes may be on the node. Only tenants are confined to nodes.
pub fn may_use_node(namespace: &Namespace, node: &Node) -> bool {
    let label = |key: &str| node.metadata.labels.as_ref()?.get(key);
    !is_tenant(&namespace.metadata.labels)
        || node_selector(&namespace.metadata.annotations)
            .is_ok_and(|required| required.iter().all(|(key, value)| label(key) == Some(value)))
}

/// The node labels that a namespace with these annotations requires. Empty if any node will do.
pub fn node_selector<'a>(annotations: impl Into<Option<&'a Labels>>) -> Result<Labels, NodeSelectorError> {
    parse_node_selector(annotations.into().and_then(|all| all.get(NODE_SELECTOR)).map_or("", String::as_str))
}

/// Parses a value of [`NODE_SELECTOR`].
pub fn parse_node_selector(text: &str) -> Result<Labels, NodeSelectorError> {
    let mut labels = Labels::new();
    if text.trim().is_empty() {
        return Ok(labels);
    }
    for term in text.split(',') {
        let error = || NodeSelectorError { term: term.to_owned() };
        let (key, value) = term.split_once('=').ok_or_else(error)?;
        let (key, value) = (key.trim(), value.trim());
        let is_valid = qualified_name(key).is_empty() && label_value(value).is_empty();
        if !is_valid || labels.insert(key.to_owned(), value.to_owned()).is_some() {
            return Err(error());
        }
    }
    Ok(labels)
}

/// The size limit in bytes for the images of a namespace with these annotations.
pub fn image_bytes<'a>(annotations: impl Into<Option<&'a Labels>>) -> u64 {
    let limit = annotations.into().and_then(|all| all.get(IMAGE_BYTES)?.parse::<Quantity>().ok());
    limit.map_or(DEFAULT_IMAGE_BYTES, |limit| limit.value().max(0).unsigned_abs())
}

/// The tenant that must yield first when a node is short of memory or disk space. Each item has a tenant, and the bytes that
/// one of its pods or containers uses above its request. They are added up, so that many small pods rank like one large one.
pub fn furthest_above_requests<'a>(excesses: impl IntoIterator<Item = (&'a str, u64)>) -> Option<&'a str> {
    let mut sums = BTreeMap::<&str, u64>::new();
    for (tenant, excess) in excesses {
        let sum = sums.entry(tenant).or_default();
        *sum = sum.saturating_add(excess);
    }
    let (tenant, sum) = sums.into_iter().max_by_key(|(_, sum)| *sum)?;
    (sum >= MIN_OVERUSE).then_some(tenant)
}

fn is_true(labels: Option<&Labels>, key: &str) -> bool {
    labels.and_then(|all| all.get(key)).is_some_and(|value| value == "true")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_selector_has_only_equalities() {
        let expected = Labels::from([("a/b".into(), "c".into()), ("d".into(), String::new())]);
        assert_eq!(parse_node_selector("a/b = c, d="), Ok(expected));
        assert_eq!(parse_node_selector(""), Ok(Labels::new()));
        for text in ["a", "a!=b", "a==b", "a in (b)", "a=b,", "a=b,a=c"] {
            assert!(parse_node_selector(text).is_err(), "{text}");
        }
    }
}
