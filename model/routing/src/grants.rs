//! Finds ReferenceGrants by an index. A search for each reference would take references × grants steps, and users choose both.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    Objects,
    objects::{GATEWAY_GROUP, ObjectKey, ReferenceGrant},
    references::Referrer,
};

/// All ReferenceGrants, by their namespace, and by the kind and namespace of each referrer that they name.
pub(super) struct Grants<'a>(BTreeMap<(&'a str, &'a str, &'a str), ReferrerGrants<'a>>);

/// The grants of one namespace for one referrer.
#[derive(Default)]
struct ReferrerGrants<'a> {
    grants: Vec<&'a ReferenceGrant>,
    /// The permitted names of each core kind; "" stands for all. Filled at the first use, as a grant has up to 16 × 16
    /// pairs of referrer and target.
    names: OnceCell<BTreeMap<String, BTreeSet<String>>>,
}

impl<'a> Grants<'a> {
    pub(super) fn new(objects: &'a Objects) -> Self {
        let mut index: BTreeMap<_, ReferrerGrants<'a>> = BTreeMap::new();
        for grant in &objects.reference_grants {
            for from in grant.spec.from.iter().filter(|from| from.group == GATEWAY_GROUP) {
                let key = (grant.metadata.namespace.as_str(), from.kind.as_str(), from.namespace.as_str());
                index.entry(key).or_default().grants.push(grant);
            }
        }
        Self(index)
    }

    /// Whether `from` may refer to an object of a core kind.
    pub(super) fn permit(&self, from: Referrer<'_>, to_kind: &str, to: &ObjectKey) -> bool {
        if from.namespace == to.namespace {
            return true;
        }
        let found = self.0.get(&(to.namespace.as_str(), from.kind, from.namespace));
        let names = found.and_then(|found| found.names().get(to_kind));
        names.is_some_and(|names| names.contains("") || names.contains(&to.name))
    }
}

impl ReferrerGrants<'_> {
    fn names(&self) -> &BTreeMap<String, BTreeSet<String>> {
        self.names.get_or_init(|| {
            let mut names: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
            for to in self.grants.iter().flat_map(|grant| &grant.spec.to).filter(|to| to.group.is_empty()) {
                names.entry(to.kind.clone()).or_default().insert(to.name.clone().unwrap_or_default());
            }
            names
        })
    }
}
