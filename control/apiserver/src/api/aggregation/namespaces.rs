//! Empties a namespace that is being deleted on other API servers: deletes their objects and reports what
//! remains.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use http::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::{Aggregator, Remote, documents::order, fetch::RemoteRequest};
use naru_access::auth::User;
use naru_apimachinery::other_servers::{OtherServers, RemainingContent};
use naru_model::Delete;
use naru_store::Store;

/// The user as which a namespace's contents are deleted, as in Kubernetes.
const USER: &str = "system:serviceaccount:kube-system:namespace-controller";
/// Timeout for one response.
const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_BYTES: usize = 64 << 20;
/// Requests metadata only, or whole objects from servers that cannot do that.
const ACCEPT: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";

/// The objects that the servers of an [`Aggregator`] have in a namespace, for the namespace controller.
pub struct RemoteNamespaces {
    aggregator: Arc<Aggregator>,
    store: Store,
    shutdown: CancellationToken,
}

/// A namespaced resource whose objects can be deleted.
struct Deletable {
    remote: Arc<Remote>,
    plural: String,
    verbs: Vec<String>,
}

#[derive(Deserialize)]
struct List {
    #[serde(default)]
    items: Vec<Item>,
}

#[derive(Deserialize)]
struct Item {
    metadata: Metadata,
}

#[derive(Deserialize)]
struct Metadata {
    name: String,
    #[serde(default)]
    finalizers: Vec<String>,
    #[serde(rename = "deletionTimestamp")]
    deletion_timestamp: Option<Value>,
}

/// The response of a server.
enum Reply {
    Body(Bytes),
    /// 404 or 405: the server does not support the request, or the object does not exist.
    Unsupported,
}

impl RemoteNamespaces {
    pub fn new(aggregator: Arc<Aggregator>, store: Store, shutdown: CancellationToken) -> Self {
        Self { aggregator, store, shutdown }
    }

    /// The resources of `versions` that can be deleted in a namespace. A resource with several versions is
    /// listed once, in the preferred one. Versions that are not available are added to `found`.
    fn deletable(&self, versions: &[String], found: &mut RemainingContent) -> Vec<Deletable> {
        let mut remotes = Vec::new();
        for version in versions {
            let remote = version.split_once('/').and_then(|(group, name)| self.aggregator.find(group, name));
            match remote.filter(|remote| remote.resources.is_ok()) {
                Some(remote) => remotes.push(remote),
                None => drop(found.undiscovered.insert(version.clone())),
            }
        }
        remotes.sort_by_key(|remote| order(remote));
        let mut seen = BTreeSet::new();
        let mut deletable = Vec::new();
        for remote in remotes {
            let resources = remote.resources.as_ref().ok().and_then(|list| list["resources"].as_array());
            for resource in resources.into_iter().flatten() {
                let plural = resource["name"].as_str().unwrap_or_default().to_owned();
                let verbs = resource["verbs"].as_array().into_iter().flatten();
                let verbs: Vec<String> = verbs.filter_map(|verb| verb.as_str()).map(str::to_owned).collect();
                let is_whole = !plural.is_empty() && !plural.contains('/') && resource["namespaced"] == true;
                let mut is_new = || seen.insert((remote.group().to_owned(), plural.clone()));
                if is_whole && verbs.iter().any(|verb| verb == "delete") && is_new() {
                    deletable.push(Deletable { remote: remote.clone(), plural, verbs });
                }
            }
        }
        deletable
    }

    /// Deletes all objects of one resource, and reports what remains.
    async fn empty_one(&self, resource: &Deletable, namespace: &str) -> RemainingContent {
        let mut found = RemainingContent::default();
        match self.delete_all(resource, namespace).await {
            Ok(items) => {
                for finalizer in items.iter().flat_map(|item| &item.metadata.finalizers) {
                    *found.finalizers.entry(finalizer.clone()).or_default() += 1;
                }
                if !items.is_empty() {
                    found.remaining.insert(resource.qualified(), items.len());
                }
                let is_explained = |item: &Item| {
                    item.metadata.deletion_timestamp.is_some() || !item.metadata.finalizers.is_empty()
                };
                if !items.is_empty() && !items.iter().any(is_explained) {
                    found.failures.push(format!(
                        "unexpected items still remain in namespace: {namespace} for gvr: {}/{}, Resource={}",
                        resource.remote.group(),
                        resource.remote.version(),
                        resource.plural
                    ));
                }
            }
            Err(why) => found.failures.push(why),
        }
        found
    }

    /// Deletes all objects of one resource, and returns those that still exist afterwards.
    async fn delete_all(&self, resource: &Deletable, namespace: &str) -> Result<Vec<Item>, String> {
        let whole = resource.path(namespace);
        let is_deleted = resource.can("deletecollection")
            && matches!(self.delete(resource, &whole).await?, Reply::Body(_));
        if !is_deleted {
            for item in self.list(resource, &whole).await? {
                let name = utf8_percent_encode(&item.metadata.name, NON_ALPHANUMERIC);
                self.delete(resource, &format!("{whole}/{name}")).await?;
            }
        }
        self.list(resource, &whole).await
    }

    async fn delete(&self, resource: &Deletable, path: &str) -> Result<Reply, String> {
        let options = Delete { propagation_policy: Some("Background".into()), ..Delete::default() };
        let body = options.to_value().to_string().into();
        self.request_resource(resource, RemoteRequest { method: Method::DELETE, body, ..request(path) }).await
    }

    async fn list(&self, resource: &Deletable, path: &str) -> Result<Vec<Item>, String> {
        if !resource.can("list") {
            return Ok(Vec::new());
        }
        match self.request_resource(resource, request(path)).await? {
            Reply::Unsupported => Ok(Vec::new()),
            Reply::Body(body) => serde_json::from_slice::<List>(&body)
                .map(|list| list.items)
                .map_err(|error| format!("the list of {} cannot be read: {error}", resource.qualified())),
        }
    }

    async fn request_resource(
        &self,
        resource: &Deletable,
        request: RemoteRequest<'_>,
    ) -> Result<Reply, String> {
        let verb = if request.method == Method::GET { "get" } else { "delete" };
        let response = resource.remote.fetch(request, &self.store, &self.shutdown).await;
        let (status, body) = match response {
            Ok(response) => (response.status, response.body),
            Err(why) => {
                tracing::debug!(service = %resource.remote.name, why = why.message, "no response about a namespace");
                (StatusCode::SERVICE_UNAVAILABLE, Bytes::new())
            }
        };
        match status {
            status if status.is_success() => Ok(Reply::Body(body)),
            StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => Ok(Reply::Unsupported),
            _ => Err(rejection(status, &body, verb, &resource.qualified())),
        }
    }
}

impl OtherServers for RemoteNamespaces {
    fn empty<'a>(&'a self, namespace: &'a str, versions: &'a [String]) -> BoxFuture<'a, RemainingContent> {
        Box::pin(async move {
            let mut found = RemainingContent::default();
            let resources = self.deletable(versions, &mut found);
            let mut deletions: FuturesUnordered<_> =
                resources.iter().map(|resource| self.empty_one(resource, namespace)).collect();
            while let Some(one) = deletions.next().await {
                found.failures.extend(one.failures);
                found.remaining.extend(one.remaining);
                for (finalizer, count) in one.finalizers {
                    *found.finalizers.entry(finalizer).or_default() += count;
                }
            }
            found
        })
    }
}

impl Deletable {
    fn can(&self, verb: &str) -> bool {
        self.verbs.iter().any(|can| can == verb)
    }

    fn qualified(&self) -> String {
        format!("{}.{}", self.plural, self.remote.group())
    }

    fn path(&self, namespace: &str) -> String {
        let (group, version) = (self.remote.group(), self.remote.version());
        format!("/apis/{group}/{version}/namespaces/{namespace}/{}", self.plural)
    }
}

fn request(path: &str) -> RemoteRequest<'_> {
    RemoteRequest {
        accept: ACCEPT,
        timeout: TIMEOUT,
        max_bytes: MAX_BYTES,
        ..RemoteRequest::get(path, User::internal(USER))
    }
}

/// The message of a server's `Status`, or that of Go's client for other responses.
pub(super) fn rejection(status: StatusCode, body: &[u8], verb: &str, resource: &str) -> String {
    let parsed: Value = serde_json::from_slice(body).unwrap_or_default();
    if parsed["kind"] == "Status"
        && let Some(message) = parsed["message"].as_str()
    {
        return message.into();
    }
    let why = match status {
        StatusCode::TOO_MANY_REQUESTS => {
            "the server has received too many requests and has asked us to try again later".into()
        }
        StatusCode::SERVICE_UNAVAILABLE => "the server is currently unable to handle the request".into(),
        StatusCode::GATEWAY_TIMEOUT => {
            "the server was unable to return a response in the time allotted, but may still be processing the request"
                .into()
        }
        StatusCode::INTERNAL_SERVER_ERROR => {
            let said = String::from_utf8_lossy(&body[..body.len().min(1024)]);
            format!("an error on the server ({said:?}) has prevented the request from succeeding")
        }
        _ => {
            let code = status.as_u16();
            format!("the server responded with the status code {code} but did not return more information")
        }
    };
    format!("{why} ({verb} {resource})")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_delete_has_the_message_of_the_server_or_that_of_go() {
        let status = br#"{"kind":"Status","message":"carts are locked"}"#;
        let message = |code, body: &[u8]| rejection(code, body, "delete", "carts.shop.example.com");
        assert_eq!(message(StatusCode::FORBIDDEN, status), "carts are locked");
        assert_eq!(
            message(StatusCode::SERVICE_UNAVAILABLE, b"gone"),
            "the server is currently unable to handle the request (delete carts.shop.example.com)"
        );
        assert_eq!(
            message(StatusCode::INTERNAL_SERVER_ERROR, b"oh \"no\""),
            "an error on the server (\"oh \\\"no\\\"\") has prevented the request from succeeding (delete \
             carts.shop.example.com)"
        );
        assert_eq!(
            message(StatusCode::IM_A_TEAPOT, b""),
            "the server responded with the status code 418 but did not return more information (delete \
             carts.shop.example.com)"
        );
    }
}
