//! The entries of the table of routes, with an index by host. A changed route then costs no work for other hosts.

use std::collections::{BTreeMap, BTreeSet};

use naru_routing::Part;

use super::{hosts::is_exact, router::ReadyPart};

/// The index key of the entries that any host may depend on: listeners, and routes for wildcards or for all hosts.
const ANY_HOST: &str = "";

/// New versions of entries, by name. `None` for a deleted one.
pub type EntryChanges = BTreeMap<String, Option<ReadyPart>>;

#[derive(Default)]
pub struct Entries {
    by_name: BTreeMap<String, ReadyPart>,
    /// Pairs of a host and the name of an entry that has it.
    by_host: BTreeSet<(String, String)>,
}

/// The effects of [`Entries::apply`].
#[derive(Default)]
pub struct Effects {
    /// The exact hosts that the changed routes had or have.
    pub hosts: BTreeSet<String>,
    pub has_listener: bool,
    /// Whether a route may have lost its last entry.
    pub has_removed_route: bool,
}

impl Entries {
    pub fn all(&self) -> &BTreeMap<String, ReadyPart> {
        &self.by_name
    }

    pub fn apply(&mut self, changes: EntryChanges) -> Effects {
        let mut effects = Effects::default();
        for (name, new) in changes {
            let old = self.by_name.remove(&name);
            for host in old.iter().flat_map(hosts) {
                self.by_host.remove(&(host.to_owned(), name.clone()));
            }
            self.by_host.extend(new.iter().flat_map(hosts).map(|host| (host.to_owned(), name.clone())));
            for ready in old.iter().chain(&new) {
                effects.has_listener |= matches!(ready.part(), Part::Listener(_));
                effects
                    .hosts
                    .extend(hosts(ready).into_iter().filter(|host| is_exact(host)).map(str::to_owned));
            }
            let old_route = old.as_ref().and_then(ReadyPart::route);
            effects.has_removed_route |=
                old_route.is_some() && old_route != new.as_ref().and_then(ReadyPart::route);
            self.by_name.extend(new.map(|new| (name, new)));
        }
        effects
    }

    /// The entries that decide about the requests for these exact hosts.
    pub fn for_hosts(&self, hosts: &BTreeSet<String>) -> BTreeMap<String, ReadyPart> {
        let mut names = BTreeSet::new();
        for host in hosts.iter().map(String::as_str).chain([ANY_HOST]) {
            let pairs = self.by_host.range((host.to_owned(), String::new())..);
            names.extend(pairs.take_while(|(other, _)| other == host).map(|(_, name)| name));
        }
        names.into_iter().map(|name| (name.clone(), self.by_name[name].clone())).collect()
    }
}

/// The index keys of an entry.
fn hosts(ready: &ReadyPart) -> BTreeSet<&str> {
    let Part::Route(route) = ready.part() else { return BTreeSet::from([ANY_HOST]) };
    let routed = route.attachments.iter().flat_map(|attachment| &attachment.hostnames);
    let certified = route.certificates.iter().map(|certificate| &certificate.hostname);
    routed.chain(certified).map(|host| if is_exact(host) { host.as_str() } else { ANY_HOST }).collect()
}
