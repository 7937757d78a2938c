//! Look-ups by hostname: the most specific one first.

use std::{collections::BTreeSet, sync::Arc};

use ahash::{AHashMap, RandomState};
use imbl::{GenericHashMap, shared_ptr::DefaultSharedPtr};

/// A map by hostname, with exact, wildcard and catch-all entries.
#[derive(Debug)]
pub struct Hosts<T> {
    /// A persistent map, so that a new router shares the unchanged entries with the one before.
    exact: GenericHashMap<String, Arc<T>, RandomState, DefaultSharedPtr>,
    /// Wildcard entries, by the suffix after the `*`: `.example.com`.
    below: AHashMap<String, T>,
    /// Wildcard entries that match exactly one more label, by suffix.
    right_below: AHashMap<String, T>,
    any: Option<T>,
}

impl<T> Default for Hosts<T> {
    fn default() -> Self {
        Self {
            exact: GenericHashMap::default(),
            below: AHashMap::new(),
            right_below: AHashMap::new(),
            any: None,
        }
    }
}

impl<T: Clone + Default> Hosts<T> {
    /// The value for a hostname, which may be `*.example.com` or empty.
    pub fn entry(&mut self, hostname: &str, is_wildcard_narrow: bool) -> &mut T {
        match hostname.strip_prefix('*') {
            _ if hostname.is_empty() || hostname == "*" => self.any.get_or_insert_default(),
            Some(domain) if is_wildcard_narrow => self.right_below.entry(domain.to_owned()).or_default(),
            Some(domain) => self.below.entry(domain.to_owned()).or_default(),
            None => Arc::make_mut(self.exact.entry(hostname.to_owned()).or_default()),
        }
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        let exact = self.exact.iter_mut().map(|(_, value)| Arc::make_mut(value));
        exact.chain(self.below.values_mut()).chain(self.right_below.values_mut()).chain(&mut self.any)
    }
}

impl<T> Hosts<T> {
    /// The entries that match the lower-case `host`, most specific first.
    pub fn covering(&self, host: &str) -> impl Iterator<Item = &T> {
        self.exact(host).into_iter().chain(self.wildcards(host))
    }

    pub fn exact(&self, host: &str) -> Option<&T> {
        self.exact.get(host).map(Arc::as_ref)
    }

    /// Like [`Self::covering`], without the entry for the host itself.
    pub fn wildcards(&self, host: &str) -> impl Iterator<Item = &T> {
        let domains = host.match_indices('.').map(move |(at, _)| &host[at..]);
        let below = domains.enumerate().flat_map(move |(index, domain)| {
            let narrow = if index == 0 { self.right_below.get(domain) } else { None };
            narrow.into_iter().chain(self.below.get(domain))
        });
        below.chain(&self.any)
    }

    /// Takes the exact entries of all hosts but the `changed` ones from `old`.
    pub fn inherit(&mut self, old: &Self, changed: &BTreeSet<String>) {
        let own = std::mem::replace(&mut self.exact, old.exact.clone());
        for host in changed {
            match own.get(host) {
                Some(value) => _ = self.exact.insert(host.clone(), Arc::clone(value)),
                None => _ = self.exact.remove(host),
            }
        }
    }
}

/// Whether the entry for a hostname matches only that host.
pub fn is_exact(hostname: &str) -> bool {
    !hostname.is_empty() && !hostname.starts_with('*')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_hostname_comes_first() {
        let mut hosts = Hosts::<String>::default();
        for (hostname, is_narrow) in
            [("a.b.org", false), ("*.b.org", false), ("*.org", false), ("*.b.org", true), ("", false)]
        {
            *hosts.entry(hostname, is_narrow) = format!("{hostname}{}", if is_narrow { "!" } else { "" });
        }
        let covering = |host| hosts.covering(host).map(String::as_str).collect::<Vec<_>>();
        assert_eq!(covering("a.b.org"), ["a.b.org", "*.b.org!", "*.b.org", "*.org", ""]);
        assert_eq!(covering("x.y.b.org"), ["*.b.org", "*.org", ""]);
        assert_eq!(covering("b.org"), ["*.org", ""]);
        assert_eq!(covering("b.com"), [""]);
    }
}
