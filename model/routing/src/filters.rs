//! Rules of routes: which requests they match, and what happens to these.

use naru_model::duration::parse_go;

use super::{
    INVALID_LOGIN, Login,
    access_annotations::restricts_access,
    backends::{Backends, UsedTargets},
    login,
    objects::{
        BackendReference, CorsSpec, GrpcMatch, GrpcRule, HeaderModifier, HttpFilter, HttpMatch, HttpRetry,
        HttpRule, Meta, NamedMatch, PathModifier, RedirectSpec, StreamRule,
    },
    references::Referrer,
    status::Problem,
    table::{
        Backend, Cors, Filter, HeaderChanges, Match, PathChange, PathMatch, Redirect, Retry, Rule, ValueMatch,
    },
};

/// The status codes that are retried, unless the route specifies its own.
const RETRIED_CODES: [u16; 3] = [502, 503, 504];
const BACKOFF_MILLIS: u64 = 25;
/// The precedence of a gRPC match that names a method but no service: below matches that name a service, above the
/// catch-all.
const ANY_SERVICE_LENGTH: usize = 2;

/// Builds the rules of one route and collects their errors.
pub(super) struct RuleBuilder<'b> {
    backends: &'b Backends<'b>,
    from: Referrer<'b>,
    /// Whether the current rule has an unsupported filter.
    lacks_filter: bool,
    /// Whether an annotation of another controller restricts the access to all rules.
    is_restricted: bool,
    unsupported: Option<Problem>,
    unresolved: Option<Problem>,
    tls_targets: UsedTargets,
}

impl<'b> RuleBuilder<'b> {
    pub(super) fn new(backends: &'b Backends<'b>, kind: &'static str, route: &'b Meta) -> Self {
        let from = Referrer { kind, namespace: &route.namespace };
        let restriction = route.annotations.iter().find(|(name, value)| restricts_access(name, value));
        Self {
            backends,
            from,
            lacks_filter: false,
            is_restricted: restriction.is_some(),
            unsupported: restriction.map(|(name, _)| {
                let message =
                    format!("the annotation {name} restricts access in a way that Naru cannot enforce");
                Problem::new("UnsupportedValue", message)
            }),
            unresolved: None,
            tls_targets: UsedTargets::new(),
        }
    }

    /// Why the route is not accepted, which reference is invalid, and the targets of the policies that it uses.
    pub(super) fn into_problems(self) -> (Option<Problem>, Option<Problem>, UsedTargets) {
        (self.unsupported, self.unresolved, self.tls_targets)
    }

    pub(super) fn http_rule(&mut self, rule: &HttpRule) -> Rule {
        let timeouts = rule.timeouts.clone().unwrap_or_default();
        let matches: Vec<_> = rule.matches.iter().map(http_match).collect();
        let rule = Rule {
            matches: if matches.is_empty() { vec![http_match(&HttpMatch::default())] } else { matches },
            filters: self.filters(&rule.filters),
            backends: self.backends(&rule.backend_refs),
            timeout_millis: timeouts.request.as_deref().and_then(millis),
            backend_timeout_millis: timeouts.backend_request.as_deref().and_then(millis),
            retry: rule.retry.as_ref().map(retry),
            ..Rule::default()
        };
        self.closed_if_incomplete(rule)
    }

    pub(super) fn grpc_rule(&mut self, rule: &GrpcRule) -> Rule {
        let matches: Vec<_> = rule.matches.iter().map(grpc_match).collect();
        let rule = Rule {
            matches: if matches.is_empty() { vec![grpc_match(&GrpcMatch::default())] } else { matches },
            filters: self.filters(&rule.filters),
            backends: self.backends(&rule.backend_refs),
            ..Rule::default()
        };
        Rule { is_grpc: true, ..self.closed_if_incomplete(rule) }
    }

    pub(super) fn stream_rule(&mut self, rule: &StreamRule) -> Rule {
        Rule { backends: self.backends(&rule.backend_refs), ..Rule::default() }
    }

    /// An unsupported filter may be meant to authenticate clients. So the rule's requests get an error, and do not fall
    /// through to another rule.
    fn closed_if_incomplete(&mut self, rule: Rule) -> Rule {
        if std::mem::take(&mut self.lacks_filter) || self.is_restricted {
            Rule::closed(rule.matches)
        } else {
            rule
        }
    }

    fn backends(&mut self, references: &[BackendReference]) -> Vec<Backend> {
        references.iter().map(|reference| self.backend(reference)).collect()
    }

    fn backend(&mut self, reference: &BackendReference) -> Backend {
        let found = self.backends.find(self.from, reference, &mut self.tls_targets);
        let service = found.map_err(|problem| self.unresolved.get_or_insert(problem).clone()).ok();
        let filters = self.filters(&reference.filters);
        if filters.iter().any(|filter| filter.login().is_some()) {
            self.lacks_filter = true;
            self.unsupported.get_or_insert(Problem::new(
                "UnsupportedValue",
                "a login must be a filter of the rule, not of a backend",
            ));
        }
        Backend { weight: reference.weight.unwrap_or(1), service, filters }
    }

    fn filters(&mut self, filters: &[HttpFilter]) -> Vec<Filter> {
        filters.iter().filter_map(|filter| self.filter(filter)).collect()
    }

    fn login(&mut self, filter: &HttpFilter) -> Result<Login, Problem> {
        let invalid = |message: String| Problem::new(INVALID_LOGIN, message);
        if let Some(spec) = &filter.external_auth {
            let service = self.backends.find(self.from, &spec.backend_ref, &mut self.tls_targets);
            return login::external_auth(spec, service?).map_err(invalid);
        }
        let secret = login::secret_of(filter, self.from.namespace).ok_or_else(|| {
            Problem::new("InvalidKind", "an ExtensionRef filter can name only a Secret with passwords")
        })?;
        let passwords = self.backends.cluster().passwords(&secret);
        let passwords = passwords.map_err(|error| invalid(format!("the Secret {secret} {error}")))?;
        Ok(Login::Passwords { realm: secret.name, passwords })
    }

    fn filter(&mut self, filter: &HttpFilter) -> Option<Filter> {
        let made = match filter.r#type.as_str() {
            "RequestHeaderModifier" => filter
                .request_header_modifier
                .as_ref()
                .map(|modifier| Filter::RequestHeaders(header_changes(modifier))),
            "ResponseHeaderModifier" => filter
                .response_header_modifier
                .as_ref()
                .map(|modifier| Filter::ResponseHeaders(header_changes(modifier))),
            "RequestRedirect" => {
                filter.request_redirect.as_ref().map(|spec| Filter::Redirect(redirect(spec)))
            }
            "URLRewrite" => filter.url_rewrite.as_ref().map(|rewrite| Filter::Rewrite {
                hostname: rewrite.hostname.clone(),
                path: rewrite.path.as_ref().map(path_change),
            }),
            "RequestMirror" => filter.request_mirror.clone().map(|mirror| {
                let share =
                    mirror.fraction.map(|fraction| (fraction.numerator, fraction.denominator.unwrap_or(100)));
                let (numerator, denominator) = share.unwrap_or((mirror.percent.unwrap_or(100), 100));
                Filter::Mirror { backend: self.backend(&mirror.backend_ref), numerator, denominator }
            }),
            "CORS" => filter.cors.as_ref().map(|spec| Filter::Cors(cors(spec))),
            "ExtensionRef" | "ExternalAuth" => {
                let login =
                    self.login(filter).map_err(|problem| self.unresolved.get_or_insert(problem).clone());
                self.lacks_filter |= login.is_err();
                return login.ok().map(Filter::Login);
            }
            _ => None,
        };
        self.lacks_filter |= made.is_none();
        let problem = match &made {
            Some(made) => problem(made),
            None => Some(format!("filters of type {} are not supported", filter.r#type)),
        };
        if let Some(problem) = problem {
            self.unsupported.get_or_insert(Problem::new("UnsupportedValue", problem));
        }
        made
    }
}

/// Why a filter cannot be applied.
fn problem(filter: &Filter) -> Option<String> {
    match filter {
        Filter::RequestHeaders(changes) | Filter::ResponseHeaders(changes) => header_problem(changes),
        Filter::Rewrite { path: Some(path), .. } | Filter::Redirect(Redirect { path: Some(path), .. }) => {
            let (PathChange::Full(path) | PathChange::Prefix(path) | PathChange::Regex(path)) = path;
            let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"#<>`".contains(&byte);
            (!path.bytes().all(is_allowed))
                .then(|| format!("the path {path:?} has characters that must be percent-encoded"))
        }
        _ => None,
    }
}

fn header_problem(changes: &HeaderChanges) -> Option<String> {
    let mut written = changes.set.iter().chain(&changes.add);
    let mut names = written.clone().map(|(name, _)| name).chain(&changes.remove);
    // With another length, a part of one message would be read as the next one, which may be somebody else's.
    if let Some(name) = names.find(|name| matches!(name.as_str(), "content-length" | "transfer-encoding")) {
        return Some(format!("a filter cannot change the header {name}"));
    }
    let (name, _) =
        written.find(|(_, value)| value.bytes().any(|byte| byte.is_ascii_control() && byte != b'\t'))?;
    Some(format!("the value of the header {name} has control characters"))
}

fn http_match(spec: &HttpMatch) -> Match {
    let path = spec.path.clone().unwrap_or_default();
    let value = path.value.unwrap_or_else(|| "/".to_owned());
    let path = match path.r#type.as_deref() {
        Some("Exact") => PathMatch::Exact(value),
        Some("RegularExpression") => {
            PathMatch::Regex { pattern: format!("^(?:{value})$"), length: value.len() }
        }
        _ => PathMatch::Prefix(value),
    };
    Match {
        path,
        method: spec.method.clone(),
        headers: spec.headers.iter().map(value_match).collect(),
        query: spec.query_params.iter().map(value_match).collect(),
    }
}

fn grpc_match(spec: &GrpcMatch) -> Match {
    let method = spec.method.clone().unwrap_or_default();
    let part = |part: Option<String>| part.filter(|part| !part.is_empty());
    let any = || "[^/]+".to_owned();
    let path = match (method.r#type.as_deref(), part(method.service), part(method.method)) {
        (_, None, None) => PathMatch::Prefix("/".to_owned()),
        (Some("RegularExpression"), service, method) => {
            let method_length = method.as_ref().map_or(0, |method| 1 + method.len());
            let length =
                service.as_ref().map_or(ANY_SERVICE_LENGTH, |service| 1 + service.len() + method_length);
            let (service, method) = (service.unwrap_or_else(any), method.unwrap_or_else(any));
            PathMatch::Regex { pattern: format!("^/(?:{service})/(?:{method})$"), length }
        }
        (_, Some(service), Some(method)) => PathMatch::Exact(format!("/{service}/{method}")),
        (_, Some(service), None) => PathMatch::Prefix(format!("/{service}")),
        (_, None, Some(method)) => {
            PathMatch::Regex { pattern: format!("^/[^/]+/{}$", escaped(&method)), length: ANY_SERVICE_LENGTH }
        }
    };
    Match { path, method: None, headers: spec.headers.iter().map(value_match).collect(), query: Vec::new() }
}

/// Escapes a gRPC name for a regular expression. Only dots need it: the API otherwise allows just letters, digits and
/// `_`.
fn escaped(name: &str) -> String {
    name.replace('.', "\\.")
}

fn value_match(named: &NamedMatch) -> ValueMatch {
    let is_regex = named.r#type.as_deref() == Some("RegularExpression");
    let value = if is_regex { format!("^(?:{})$", named.value) } else { named.value.clone() };
    ValueMatch { name: named.name.clone(), value, is_regex }
}

fn header_changes(modifier: &HeaderModifier) -> HeaderChanges {
    let pairs = |list: &[super::objects::HeaderSpec]| {
        list.iter().map(|header| (header.name.to_ascii_lowercase(), header.value.clone())).collect()
    };
    let remove = modifier.remove.iter().map(|name| name.to_ascii_lowercase()).collect();
    HeaderChanges { set: pairs(&modifier.set), add: pairs(&modifier.add), remove }
}

fn redirect(spec: &RedirectSpec) -> Redirect {
    Redirect {
        scheme: spec.scheme.clone(),
        hostname: spec.hostname.clone(),
        path: spec.path.as_ref().map(path_change),
        port: spec.port,
        status: spec.status_code.unwrap_or(302),
    }
}

fn path_change(modifier: &PathModifier) -> PathChange {
    match modifier.r#type.as_str() {
        "ReplaceFullPath" => PathChange::Full(modifier.replace_full_path.clone().unwrap_or_default()),
        _ => PathChange::Prefix(modifier.replace_prefix_match.clone().unwrap_or_default()),
    }
}

fn cors(spec: &CorsSpec) -> Cors {
    Cors {
        origins: spec.allow_origins.clone(),
        methods: spec.allow_methods.clone(),
        headers: spec.allow_headers.clone(),
        exposed_headers: spec.expose_headers.clone(),
        allows_credentials: spec.allow_credentials.unwrap_or(false),
        max_age_seconds: spec.max_age.unwrap_or(5),
    }
}

fn retry(spec: &HttpRetry) -> Retry {
    Retry {
        codes: if spec.codes.is_empty() { RETRIED_CODES.to_vec() } else { spec.codes.clone() },
        // The API sets no maximum.
        attempts: u32::try_from(spec.attempts.unwrap_or(1)).unwrap_or(u32::MAX),
        backoff_millis: spec.backoff.as_deref().and_then(millis).unwrap_or(BACKOFF_MILLIS),
    }
}

/// Parses a timeout into milliseconds. `None` for zero, which means no timeout.
fn millis(duration: &str) -> Option<u64> {
    let millis = parse_go(duration).ok()?.as_millis();
    u64::try_from(millis).ok().filter(|millis| *millis > 0)
}
