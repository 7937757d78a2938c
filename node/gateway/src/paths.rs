//! Look-ups by path: ten thousand paths take no longer than ten.

use std::{cell::Cell, cmp::Reverse, sync::Arc};

use ahash::AHashMap;
use http::{HeaderName, Method, Request, header};
use naru_routing::{Expression, Match, PathMatch, ValueMatch};

use super::router::Rule;

/// The limit of a [`MatchBudget`]: about ten million steps of an automaton, if every state is active for every byte.
const MAX_MATCH_WORK: usize = 1 << 29;
/// Each match of a query parameter parses the query, which counts as an expression of this size.
const QUERY_PARSER_SIZE: usize = 32;

/// The worst-case work of the regular expressions for one request: the sum of compiled size times text length, in bytes.
///
/// Matching cannot be interrupted, and its thread also serves other namespaces.
#[derive(Default)]
pub struct MatchBudget(Cell<usize>);

/// The rules of a hostname.
#[derive(Debug, Clone, Default)]
pub struct Paths {
    exact: AHashMap<String, Vec<Candidate>>,
    regexes: Vec<(Arc<Expression>, Candidate)>,
    /// Rules by path prefix, without the trailing slash.
    prefixes: AHashMap<String, Vec<Candidate>>,
    /// The number of path segments in the longest prefix.
    depth: usize,
}

/// A rule that applies if the request also meets its other match conditions.
#[derive(Debug, Clone)]
struct Candidate {
    rule: Arc<Rule>,
    /// The length of the path in the route.
    length: usize,
    method: Option<Method>,
    headers: Vec<(HeaderName, Value)>,
    query: Vec<(String, Value)>,
    /// Decides ties.
    order: Order,
}

/// The tie-breaker between rules: route age, route name and rule index.
type Order = (String, String, usize);

#[derive(Debug, Clone)]
enum Value {
    Exact(String),
    Regex(Arc<Expression>),
}

/// The part of the path that matched.
#[derive(Debug, Clone)]
pub enum MatchedPath {
    Whole,
    /// The length of the prefix in bytes.
    Prefix(usize),
    Regex(Arc<Expression>),
}

impl MatchBudget {
    /// Whether the budget ran out. The rule that was found, if any, must not be used then.
    pub fn is_exceeded(&self) -> bool {
        self.0.get() > MAX_MATCH_WORK
    }

    fn spend(&self, size: usize, text: &str) {
        self.0.set(self.0.get().saturating_add(size.saturating_mul(text.len())));
    }

    fn is_match(&self, expression: &Expression, text: &str) -> bool {
        self.spend(expression.size(), text);
        !self.is_exceeded() && expression.is_match(text)
    }
}

impl Paths {
    /// Adds a match of a rule. An invalid match never applies.
    pub fn add(&mut self, matcher: &Match, rule: &Arc<Rule>, order: Order) {
        let Some(candidate) = Candidate::new(matcher, rule, order) else { return };
        match &matcher.path {
            PathMatch::Exact(path) => self.exact.entry(path.clone()).or_default().push(candidate),
            PathMatch::Prefix(path) => {
                let path = path.trim_end_matches('/');
                self.depth = self.depth.max(path.matches('/').count());
                self.prefixes.entry(path.to_owned()).or_default().push(candidate);
            }
            PathMatch::Regex { pattern, .. } => {
                self.regexes
                    .extend(rule.expressions.get(pattern).map(|regex| (Arc::clone(regex), candidate)));
            }
        }
    }

    /// Sorts the rules by precedence. Call it after adding the last rule.
    pub fn sort(&mut self) {
        for candidates in self.exact.values_mut().chain(self.prefixes.values_mut()) {
            candidates.sort_by(|a, b| a.rank().cmp(&b.rank()));
        }
        self.regexes.sort_by(|(_, a), (_, b)| a.rank().cmp(&b.rank()));
    }

    /// The best rule for a request with this path: an exact match, otherwise the longest regular expression or prefix.
    pub fn find<B>(
        &self,
        path: &str,
        request: &Request<B>,
        budget: &MatchBudget,
    ) -> Option<(&Arc<Rule>, MatchedPath)> {
        if let Some(candidate) = self.exact.get(path).and_then(|candidates| best(candidates, request, budget))
        {
            return Some((&candidate.rule, MatchedPath::Whole));
        }
        let by_prefix = self.by_prefix(path, request, budget);
        let is_better =
            |candidate: &Candidate| by_prefix.is_none_or(|(prefix, _)| candidate.rank() < prefix.rank());
        let mut better = self.regexes.iter().take_while(|(_, candidate)| is_better(candidate));
        match better
            .find(|(regex, candidate)| budget.is_match(regex, path) && candidate.fits(request, budget))
        {
            Some((regex, candidate)) => {
                if candidate.rule.changes.has_rewrite() {
                    budget.spend(regex.size_with_groups(), path);
                }
                Some((&candidate.rule, MatchedPath::Regex(Arc::clone(regex))))
            }
            None => by_prefix.map(|(candidate, end)| (&candidate.rule, MatchedPath::Prefix(end))),
        }
    }

    /// The best prefix rule, and the offset in the request's path at which the prefix ends.
    fn by_prefix<B>(
        &self,
        path: &str,
        request: &Request<B>,
        budget: &MatchBudget,
    ) -> Option<(&Candidate, usize)> {
        let path = path.trim_end_matches('/');
        let longest = path.match_indices('/').nth(self.depth).map_or(path.len(), |(at, _)| at);
        let shorter = path[..longest].rmatch_indices('/').map(|(at, _)| at);
        let mut ends = [longest].into_iter().chain(shorter);
        ends.find_map(|end| Some((best(self.prefixes.get(&path[..end])?, request, budget)?, end)))
    }
}

fn best<'a, B>(
    candidates: &'a [Candidate],
    request: &Request<B>,
    budget: &MatchBudget,
) -> Option<&'a Candidate> {
    candidates.iter().find(|candidate| candidate.fits(request, budget))
}

impl Candidate {
    fn new(matcher: &Match, rule: &Arc<Rule>, order: Order) -> Option<Self> {
        let value = |value_match: &ValueMatch| {
            if value_match.is_regex {
                rule.expressions.get(&value_match.value).cloned().map(Value::Regex)
            } else {
                Some(Value::Exact(value_match.value.clone()))
            }
        };
        let headers = matcher.headers.iter().map(|header| Some((header.name.parse().ok()?, value(header)?)));
        let query = matcher.query.iter().map(|parameter| Some((parameter.name.clone(), value(parameter)?)));
        Some(Self {
            rule: Arc::clone(rule),
            length: match &matcher.path {
                PathMatch::Prefix(path) if path == "/" => 1,
                PathMatch::Prefix(path) | PathMatch::Exact(path) => path.trim_end_matches('/').len(),
                PathMatch::Regex { length, .. } => *length,
            },
            method: match &matcher.method {
                Some(method) => Some(method.parse().ok()?),
                None => None,
            },
            headers: headers.collect::<Option<_>>()?,
            query: query.collect::<Option<_>>()?,
            order,
        })
    }

    /// The sort key: the lowest takes precedence.
    fn rank(&self) -> (Reverse<(usize, bool, usize, usize)>, &Order) {
        (Reverse((self.length, self.method.is_some(), self.headers.len(), self.query.len())), &self.order)
    }

    fn fits<B>(&self, request: &Request<B>, budget: &MatchBudget) -> bool {
        let has_header = |(name, value): &(HeaderName, Value)| {
            let found = request.headers().get(name).and_then(|found| found.to_str().ok());
            match value {
                // HTTP/2 has the host in the URL. A value without a port stands for all, as a route's hostname does.
                Value::Exact(host) if name == header::HOST && !host.contains(':') => {
                    let named = request.uri().host().or_else(|| found?.split(':').next());
                    named.is_some_and(|named| named.trim_end_matches('.').eq_ignore_ascii_case(host))
                }
                _ => found.is_some_and(|found| value.is(found, budget)),
            }
        };
        let has_parameter = |(name, value): &(String, Value)| {
            let query = request.uri().query().unwrap_or_default();
            budget.spend(QUERY_PARSER_SIZE, query);
            if budget.is_exceeded() {
                return false;
            }
            let mut parameters = form_urlencoded::parse(query.as_bytes());
            parameters.find(|(known, _)| known == name).is_some_and(|(_, found)| value.is(&found, budget))
        };
        self.method.as_ref().is_none_or(|method| method == request.method())
            && self.headers.iter().all(has_header)
            && self.query.iter().all(has_parameter)
    }
}

impl Value {
    fn is(&self, found: &str, budget: &MatchBudget) -> bool {
        match self {
            Self::Exact(value) => value == found,
            Self::Regex(regex) => budget.is_match(regex, found),
        }
    }
}
