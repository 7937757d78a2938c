//! Adds the groups and resources of other API servers to discovery and OpenAPI.

use std::cmp::Reverse;

use serde_json::{Value, json};

use super::{Aggregator, Remote};
use crate::api::{
    discovery::{aggregated_resources, priorities},
    traffic_metrics,
};

impl Aggregator {
    pub fn is_empty(&self) -> bool {
        self.remotes.load().is_empty()
    }

    /// Adds the groups of aggregated API servers to this server's `groups`. If `only` is given, adds just that group.
    pub fn add_groups(&self, groups: &mut Vec<Value>, only: Option<&str>) {
        groups.retain(|group| !self.replaces(&group["name"]));
        for remote in self.remotes().iter().filter(|remote| only.is_none_or(|only| remote.group() == only)) {
            let group = remote.group();
            let version = json!({ "groupVersion": format!("{group}/{}", remote.version()), "version": remote.version() });
            match groups.iter_mut().find(|known| known["name"] == group) {
                Some(known) => push(&mut known["versions"], version),
                None => {
                    let group = json!({ "name": group, "versions": [version], "preferredVersion": version });
                    groups.push(group);
                }
            }
        }
        self.sort(groups, |group| &group["name"]);
    }

    /// Adds the groups of aggregated API servers to the aggregated discovery document of `/apis`.
    pub fn add_aggregated(&self, items: &mut Vec<Value>) {
        items.retain(|group| !self.replaces(&group["metadata"]["name"]));
        for remote in self.remotes().iter() {
            let version = aggregated(remote);
            match items.iter_mut().find(|known| known["metadata"]["name"] == remote.group()) {
                Some(known) => push(&mut known["versions"], version),
                None => items.push(json!({ "metadata": { "name": remote.group() }, "versions": [version] })),
            }
        }
        self.sort(items, |group| &group["metadata"]["name"]);
    }

    /// Whether an aggregated API server replaces this built-in metrics API group.
    fn replaces(&self, group: &Value) -> bool {
        traffic_metrics::GROUPS.iter().any(|(name, _)| group == name && self.has_group(name))
    }

    /// Sorts groups of all servers by the priorities in their APIServices.
    fn sort(&self, groups: &mut [Value], name: fn(&Value) -> &Value) {
        let remotes = self.remotes();
        groups.sort_by_cached_key(|group| {
            let name = name(group).as_str().unwrap_or_default();
            let theirs = remotes.iter().filter(|remote| remote.group() == name);
            let theirs = theirs.map(|remote| remote.spec.group_priority_minimum).max();
            (Reverse(theirs.unwrap_or_else(|| priorities(name, "").0)), name.to_owned())
        });
    }

    /// Adds the documents of aggregated API servers to the index of `/openapi/v3`. They may change at any time, so the
    /// index is not cached.
    pub fn add_openapi(&self, paths: &mut Value) {
        for remote in self.remotes().iter().filter(|remote| remote.resources.is_ok()) {
            let path = remote.path();
            let made = || Some(self.upgraded(&path)?.etag);
            let Some(hash) = remote.openapi_hash.clone().or_else(made) else { continue };
            paths[&path] = json!({ "serverRelativeURL": format!("/openapi/v3/{path}?hash={hash}") });
        }
    }
}

fn push(list: &mut Value, item: Value) {
    if let Some(list) = list.as_array_mut()
        && !list.iter().any(|known| known["version"] == item["version"])
    {
        list.push(item);
    }
}

fn aggregated(remote: &Remote) -> Value {
    let (group, version) = (remote.group(), remote.version());
    let Ok(list) = &remote.resources else {
        return json!({ "version": version, "freshness": "Stale", "resources": [] });
    };
    let resources = aggregated_resources(group, version, list);
    json!({ "version": version, "freshness": "Current", "resources": resources })
}
