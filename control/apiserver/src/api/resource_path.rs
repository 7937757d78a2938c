//! Finds the resource, object and subresource that a URL path names, and the verb that a method means there.

use std::{borrow::Cow, sync::Arc};

use http::Method;
use naru_apimachinery::Served;
use naru_model::ApiError;
use percent_encoding::percent_decode_str;

use super::{exchange::Exchange, metrics::RequestKind, query::Query};

/// The parts of a resource's URL path.
pub struct ResourcePath {
    pub served: Arc<Served>,
    pub namespace: String,
    pub name: String,
    pub subresource: String,
    /// Whether the path itself requests a watch, as `/api/v1/watch/pods` does. Deprecated, but still served by
    /// Kubernetes.
    pub is_watch: bool,
    /// The path after the subresource `proxy`, as in the URL, with its leading slash.
    pub rest: String,
}

impl ResourcePath {
    /// Parses the path.
    pub fn parse(exchange: &Exchange<'_>) -> Result<Self, ApiError> {
        let segments: Vec<Cow<'_, str>> = exchange
            .parts
            .uri
            .path()
            .trim_matches('/')
            .split('/')
            .map(|segment| percent_decode_str(segment).decode_utf8_lossy())
            .collect();
        let segments: Vec<&str> = segments.iter().map(|segment| &**segment).collect();
        let (group, version, rest) = match segments.as_slice() {
            ["api", version, rest @ ..] => ("", *version, rest),
            ["apis", group, version, rest @ ..] => (*group, *version, rest),
            _ => return Err(ApiError::NoSuchPath),
        };
        let (is_watch, rest) = match rest {
            ["watch", rest @ ..] if !rest.is_empty() => (true, rest),
            _ => (false, rest),
        };
        let (namespace, plural, name, subresource) = match rest {
            ["namespaces", namespace, plural, rest @ ..] if !matches!(*plural, "status" | "finalize") => {
                match rest {
                    [] => (*namespace, *plural, "", ""),
                    [name] => (*namespace, *plural, *name, ""),
                    [name, subresource] | [name, subresource @ "proxy", ..] => {
                        (*namespace, *plural, *name, *subresource)
                    }
                    _ => return Err(ApiError::NoSuchPath),
                }
            }
            [plural] => ("", *plural, "", ""),
            [plural, name] => ("", *plural, *name, ""),
            [plural, name, subresource] | [plural, name, subresource @ "proxy", ..] => {
                ("", *plural, *name, *subresource)
            }
            _ => return Err(ApiError::NoSuchPath),
        };
        let kinds = exchange.state.registry.kinds();
        let served = kinds.find(group, version, plural).ok_or(ApiError::NoSuchPath)?.clone();
        // Namespaced objects have a namespace in their path, cluster-scoped ones do not.
        let is_misplaced = if served.info.namespaced {
            namespace.is_empty() && !name.is_empty()
        } else {
            !namespace.is_empty()
        };
        let has_subresource = subresource.is_empty() || (served.has_subresource(subresource) && !is_watch);
        if is_misplaced {
            return Err(ApiError::NoSuchPath);
        }
        if !has_subresource {
            // As in Kubernetes, for custom resources this error says that the object does not exist.
            return Err(if served.kind.is_custom() && !is_watch {
                ApiError::NotFound { resource: served.qualified.clone(), name: name.into() }
            } else {
                ApiError::NoSuchPath
            });
        }
        let path = exchange.parts.uri.path();
        let taken = if namespace.is_empty() { 3 } else { 5 };
        let rest = match subresource {
            "proxy" => after_segments(path, segments.len() - rest.len() + taken).into(),
            _ => String::new(),
        };
        let (namespace, name, subresource) = (namespace.into(), name.into(), subresource.into());
        Ok(Self { served, namespace, name, subresource, is_watch, rest })
    }

    /// The API verb for the request's HTTP method on this path.
    pub fn verb(&self, exchange: &Exchange<'_>) -> Result<&'static str, ApiError> {
        if self.subresource == "proxy" {
            return Ok(match exchange.parts.method {
                Method::GET | Method::HEAD => "get",
                Method::POST => "create",
                Method::PUT => "update",
                Method::PATCH => "patch",
                Method::DELETE => "delete",
                _ => "",
            });
        }
        let is_one = !self.name.is_empty();
        let verb = match (&exchange.parts.method, is_one) {
            (&Method::GET, _) if self.is_watch => "watch",
            (_, _) if self.is_watch => return Err(ApiError::MethodNotAllowed),
            (&Method::GET, true) => "get",
            (&Method::GET, false) if exchange.query.flag("watch") => "watch",
            (&Method::GET, false) => "list",
            (&Method::POST, false) => "create",
            (&Method::POST, true) if !self.subresource.is_empty() => "create",
            (&Method::PUT, true) => "update",
            (&Method::PATCH, true) => "patch",
            (&Method::DELETE, true) if self.subresource.is_empty() => "delete",
            (&Method::DELETE, false) => "deletecollection",
            _ => return Err(ApiError::MethodNotAllowed),
        };
        let needs_namespace = verb == "create" || verb == "deletecollection";
        if self.served.info.namespaced && self.namespace.is_empty() && needs_namespace {
            return Err(ApiError::MethodNotAllowed);
        }
        // Custom resources have all verbs, even while their definition is being deleted and discovery lists
        // fewer.
        let has_verb = self.served.kind.is_custom() || self.served.info.verbs.contains(&verb);
        if self.subresource.is_empty() && !has_verb {
            return Err(ApiError::MethodNotAllowed);
        }
        Ok(verb)
    }

    /// The request's labels in the metrics.
    pub fn label(&self, query: &Query<'_>, verb: &'static str) -> RequestKind {
        let info = self.served.info;
        let scope = match verb {
            "create" => "resource",
            _ if !self.name.is_empty() => "resource",
            _ if !self.namespace.is_empty() => "namespace",
            _ => "cluster",
        };
        let verb = match verb {
            _ if self.is_connection() => "CONNECT",
            // Logs may be followed, which takes as long as a watch.
            "get" if self.subresource == "log" => "WATCH",
            "get" => "GET",
            "list" => "LIST",
            "watch" => "WATCH",
            "create" => "POST",
            "update" => "PUT",
            "patch" => "PATCH",
            "delete" => "DELETE",
            _ => "DELETECOLLECTION",
        };
        RequestKind {
            dry_run: if query.text("dryRun") == "All" { "All" } else { "" },
            group: info.group,
            resource: info.plural,
            scope,
            subresource: self.subresource.clone(),
            verb,
            version: info.version,
        }
    }

    /// Whether the subresource is a connection to a pod, service or node, and not a part of the object.
    pub fn is_connection(&self) -> bool {
        matches!(self.subresource.as_str(), "attach" | "exec" | "portforward" | "proxy")
    }

    /// Whether the request takes no seat because it is long-running. A watch takes one until it has begun.
    pub fn is_long_running(&self, verb: &str) -> bool {
        self.is_connection() || (verb == "get" && self.subresource == "log")
    }
}

/// The rest of a path after its first `count` segments.
fn after_segments(path: &str, count: usize) -> &str {
    let path = path.trim_start_matches('/');
    path.match_indices('/').nth(count - 1).map_or("", |(at, _)| &path[at..])
}
