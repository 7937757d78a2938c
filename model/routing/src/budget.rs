//! Limits what the routes of one namespace may cost: every node holds the whole table.
//!
//! Routes are charged oldest first, and one that does not fit is [closed](super::overflow). Ingresses have a budget apart from
//! that of the Gateway API's routes.
//!
//! A match counts for each hostname and listener. The text of its annotations, filters, backends and CA certificates counts as further
//! matches, and so does each host of an Ingress's certificates.
//!
//! **Invariant:** no expression is compiled, and no annotation or CA certificate is copied for a rule, before it is charged. So the
//! work for a namespace is bounded, too.

use std::collections::BTreeMap;

use super::{
    Login, LoginProtocol, LoginTarget, expressions,
    status::Problem,
    table::{Backend, BackendTls, Filter, Match, PathChange, PathMatch, Rule},
};

/// The maximum number of matches of a namespace. See [`weight`].
pub(super) const MAX_MATCHES: usize = 20_000;
/// The maximum number of regular expressions of a namespace.
pub(super) const MAX_EXPRESSIONS: usize = 1000;
/// The maximum compiled size of a namespace's regular expressions, in bytes.
const MAX_EXPRESSION_BYTES: usize = 16 << 20;
/// A match counts once more for each this many bytes of its text.
pub(super) const BYTES_PER_MATCH: usize = 512;
/// Bytes charged for each item of a list in addition to its text.
const ITEM_OVERHEAD: usize = 64;

/// The part of each namespace's budget that its routes have used.
#[derive(Debug, Clone, Default)]
pub struct Budgets(BTreeMap<String, Usage>);

#[derive(Debug, Clone, Copy, Default)]
struct Usage {
    matches: usize,
    expressions: usize,
    expression_bytes: usize,
    has_refused_route: bool,
}

impl Budgets {
    /// Adds the usage of routes that were computed on their own. If they replace earlier versions, the sum is too high.
    pub fn add(&mut self, other: Self) {
        for (namespace, more) in other.0 {
            let usage = self.0.entry(namespace).or_default();
            usage.matches += more.matches;
            usage.expressions += more.expressions;
            usage.expression_bytes += more.expression_bytes;
            usage.has_refused_route |= more.has_refused_route;
        }
    }

    /// Whether some route of the namespace may not fit. If not, none of its routes depends on another.
    pub fn is_exceeded(&self, namespace: &str) -> bool {
        self.0.get(namespace).is_some_and(|usage| usage.has_refused_route || usage.excess().is_some())
    }

    pub(super) fn mark_exceeded(&mut self, namespace: &str) {
        self.0.entry(namespace.to_owned()).or_default().has_refused_route = true;
    }

    /// Charges a route whose matches have this total [`weight`]. Returns the problem if it does not fit.
    pub(super) fn charge(&mut self, namespace: &str, weight: usize, patterns: &[&str]) -> Option<Problem> {
        let usage = self.0.entry(namespace.to_owned()).or_default();
        let excess = usage.charge(weight, patterns)?;
        usage.has_refused_route = true;
        let message = format!("the rules serve nobody: with them, the namespace has more than {excess}");
        Some(Problem::new("BudgetExceeded", message))
    }
}

impl Usage {
    /// Returns the limit that the route exceeds. What was compiled to find that out stays charged.
    fn charge(&mut self, weight: usize, patterns: &[&str]) -> Option<String> {
        let (matches, expressions) = (self.matches + weight, self.expressions + patterns.len());
        let counted = Self { matches, expressions, ..Self::default() };
        if let Some(excess) = counted.excess() {
            return Some(excess);
        }
        for pattern in patterns {
            if self.expression_bytes <= MAX_EXPRESSION_BYTES {
                self.expressions += 1;
                self.expression_bytes += expressions::cost(pattern);
            }
            if let Some(excess) = self.excess() {
                return Some(excess);
            }
        }
        self.matches = matches;
        None
    }

    fn excess(&self) -> Option<String> {
        if self.matches > MAX_MATCHES {
            Some(format!("{MAX_MATCHES} matches, counted for each host and listener"))
        } else if self.expressions > MAX_EXPRESSIONS {
            Some(format!("{MAX_EXPRESSIONS} regular expressions"))
        } else if self.expression_bytes > MAX_EXPRESSION_BYTES {
            Some(format!("{} MiB of compiled regular expressions", MAX_EXPRESSION_BYTES >> 20))
        } else {
            None
        }
    }
}

/// How often a match counts towards [`MAX_MATCHES`], for one host. `copied_bytes` are stored along with it.
pub(super) fn weight(matcher: &Match, copied_bytes: usize) -> usize {
    let (PathMatch::Exact(path) | PathMatch::Prefix(path) | PathMatch::Regex { pattern: path, .. }) =
        &matcher.path;
    let values = matcher
        .headers
        .iter()
        .chain(&matcher.query)
        .map(|matcher| ITEM_OVERHEAD + matcher.name.len() + matcher.value.len());
    1 + (path.len() + values.sum::<usize>() + copied_bytes) / BYTES_PER_MATCH
}

/// The bytes of a rule's filters and backends, which nodes hold once for all hosts.
pub(super) fn rule_bytes(rule: &Rule) -> usize {
    rule.filters.iter().map(filter_bytes).chain(rule.backends.iter().map(backend_bytes)).sum()
}

fn backend_bytes(backend: &Backend) -> usize {
    let service = backend.service.as_ref().map_or(0, |service| {
        list_bytes([&service.key.namespace, &service.key.name]) + service.tls.as_ref().map_or(0, tls_bytes)
    });
    ITEM_OVERHEAD + service + backend.filters.iter().map(filter_bytes).sum::<usize>()
}

fn tls_bytes(tls: &BackendTls) -> usize {
    let ca_certs = tls.ca_certs.iter().flat_map(|bundle| &bundle.0);
    list_bytes(ca_certs) + list_bytes(tls.alternative_names.iter().chain(&tls.uris).chain([&tls.hostname]))
}

fn filter_bytes(filter: &Filter) -> usize {
    let url = |hostname: Option<&String>, path: Option<&PathChange>| {
        let path =
            path.map(|(PathChange::Full(path) | PathChange::Prefix(path) | PathChange::Regex(path))| path);
        list_bytes(hostname.into_iter().chain(path))
    };
    let content = match filter {
        Filter::RequestHeaders(changes) | Filter::ResponseHeaders(changes) => {
            let pairs = changes.set.iter().chain(&changes.add);
            list_bytes(pairs.flat_map(|(name, value)| [name, value]).chain(&changes.remove))
        }
        Filter::Redirect(redirect) => url(redirect.hostname.as_ref(), redirect.path.as_ref()),
        Filter::Rewrite { hostname, path } => url(hostname.as_ref(), path.as_ref()),
        Filter::Mirror { backend, .. } => backend_bytes(backend),
        Filter::Cors(cors) => list_bytes(
            [&cors.origins, &cors.methods, &cors.headers, &cors.exposed_headers].into_iter().flatten(),
        ),
        Filter::Login(login) => login_bytes(login),
    };
    ITEM_OVERHEAD + content
}

pub(super) fn login_bytes(login: &Login) -> usize {
    let service = match login {
        Login::Passwords { realm, passwords } => return realm.len() + 2 * list_bytes(passwords.0.keys()),
        Login::Service(service) => service,
    };
    let request = match &service.protocol {
        LoginProtocol::ExternalAuth { prefix, headers } => list_bytes(headers.iter().chain([prefix])),
        LoginProtocol::Subrequest { host, path, sign_in, .. } => {
            list_bytes(host.iter().chain(sign_in).chain([path]))
        }
    };
    let tls = if let LoginTarget::Service(backend) = &service.target { backend.tls.as_ref() } else { None };
    request + tls.map_or(0, tls_bytes) + list_bytes(&service.response_headers)
}

/// The bytes that are charged for a list of texts.
pub(super) fn list_bytes<T: AsRef<str>>(items: impl IntoIterator<Item = T>) -> usize {
    items.into_iter().map(|item| ITEM_OVERHEAD + item.as_ref().len()).sum()
}
