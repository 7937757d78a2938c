//! Fetches the OpenAPI v2 documents of other API servers, and keeps the parts that belong in ours. Servers
//! that have no v3 documents get them made from their v2 one.
//!
//! Documents are polled, with their ETags, and independently of whether the servers are available. So a
//! document that is slow, broken or missing does not affect anything else. If a server fails to return its
//! document, the last good one stays.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use http::StatusCode;
use naru_access::auth::User;
use naru_store::Store;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tokio_util::sync::CancellationToken;

use super::{Aggregator, Remote, fetch::RemoteRequest, follower::RECHECK};
use crate::api::{
    document_cache::Document,
    openapi::{merge, upgrade},
};

const PATH: &str = "/openapi/v2";
/// The user as which OpenAPI documents are fetched, as in Kubernetes.
const USER: &str = "system:aggregator";
/// Timeout for fetching an OpenAPI document. It covers the server's whole API and may be slow to generate.
const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_BYTES: usize = 64 << 20;

/// The fragment of an aggregated API server's OpenAPI v2 document that describes one group version.
#[derive(Clone)]
pub struct Part {
    /// The server's ETag; "" if it sends none.
    etag: String,
    /// Digest of the whole document.
    digest: [u8; 32],
    /// Sort key by priority. If several fragments use the same name for different definitions, the first keeps it.
    order: (i32, String, i32, String),
    value: Arc<Value>,
    /// The `info` of the document.
    info: Value,
    /// The fragment converted to OpenAPI v3, on first request.
    upgraded: OnceLock<Document>,
}

/// A snapshot of the OpenAPI fragments of all aggregated API servers, by APIService name.
#[derive(Clone, Default)]
pub struct Parts(BTreeMap<String, Arc<Part>>);

impl Parts {
    /// A hash of all fragments; `None` if there are none.
    pub fn tag(&self) -> Option<String> {
        if self.0.is_empty() {
            return None;
        }
        let mut hash = Sha256::new();
        for (name, part) in &self.0 {
            hash.update(name);
            hash.update([0]);
            hash.update(part.digest);
            hash.update(format!("{:?}", part.order));
        }
        Some(hex::encode(hash.finalize()))
    }

    /// Merges the fragments into the `/openapi/v2` document.
    pub fn add_to(&self, document: &mut Value) {
        let mut parts: Vec<&Arc<Part>> = self.0.values().collect();
        parts.sort_by(|one, other| one.order.cmp(&other.order));
        for part in parts {
            merge::add(document, &part.value);
        }
    }
}

impl Aggregator {
    /// The current OpenAPI fragments of aggregated API servers.
    pub fn parts(&self) -> Arc<Parts> {
        self.parts.load_full()
    }

    /// The v3 document of `apis/GROUP/VERSION`, made from the v2 document of a server that has no v3
    /// documents.
    pub fn upgraded(&self, path: &str) -> Option<Document> {
        let remotes = self.remotes.load();
        let remote = remotes.iter().find(|remote| remote.path() == path)?;
        let parts = self.parts.load();
        let part = parts.0.get(&remote.name)?;
        let make = || Document::new(&upgrade::to_v3(&part.value, &part.info));
        Some(part.upgraded.get_or_init(make).clone())
    }

    /// Keeps the OpenAPI fragments up to date until `shutdown`.
    pub(super) async fn follow_documents(&self, store: &Store, shutdown: &CancellationToken) {
        loop {
            let remotes = self.remotes();
            let pending = remotes.iter().filter(|remote| remote.resources.is_ok());
            let mut pending: FuturesUnordered<_> =
                pending.map(|remote| self.refresh_part(remote, store, shutdown)).collect();
            self.forget_parts(&remotes);
            let round = async {
                while pending.next().await.is_some() {}
                if remotes.is_empty() {
                    std::future::pending::<()>().await;
                }
                // Other servers do not notify us when their documents change.
                tokio::time::sleep(RECHECK).await;
            };
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = self.changed.notified() => (),
                () = round => (),
            }
        }
    }

    /// Fetches a server's OpenAPI document, and stores its fragment if it has changed.
    async fn refresh_part(&self, remote: &Remote, store: &Store, shutdown: &CancellationToken) {
        let known = self.parts.load().0.get(&remote.name).cloned();
        let etag = known.as_ref().map_or("", |known| known.etag.as_str());
        let request = RemoteRequest {
            etag,
            timeout: TIMEOUT,
            max_bytes: MAX_BYTES,
            ..RemoteRequest::get(PATH, User::new(USER, Vec::new()))
        };
        let refused = |why: &str| {
            tracing::debug!(service = %remote.name, why, "an OpenAPI v2 document could not be taken in");
        };
        let response = match remote.fetch(request, store, shutdown).await {
            Ok(response) => response,
            Err(why) => return refused(&why.message),
        };
        let order = order(remote);
        match response.status {
            StatusCode::OK => (),
            StatusCode::NOT_MODIFIED => {
                if let Some(known) = known.filter(|known| known.order != order) {
                    self.keep_part(&remote.name, Some(Part { order, ..Part::clone(&known) }));
                }
                return;
            }
            // A server need not have a document.
            StatusCode::NOT_FOUND => return self.keep_part(&remote.name, None),
            status => return refused(status.as_str()),
        }
        let digest = Sha256::digest(&response.body).into();
        let is_same =
            |known: &Part| known.digest == digest && known.etag == response.etag && known.order == order;
        if known.is_some_and(|known| is_same(&known)) {
            return;
        }
        let document = serde_json::from_slice::<Value>(&response.body);
        let document = match document {
            Ok(document) => document,
            Err(error) => return refused(&error.to_string()),
        };
        let Some(value) = merge::part(&document, remote.group(), remote.version()) else {
            return refused("it is no OpenAPI v2 document");
        };
        let (value, info) = (Arc::new(value), document["info"].clone());
        let part = Part { etag: response.etag, digest, order, value, info, upgraded: OnceLock::new() };
        self.keep_part(&remote.name, Some(part));
    }

    fn keep_part(&self, name: &str, part: Option<Part>) {
        let part = part.map(Arc::new);
        self.parts.rcu(|parts| {
            let mut parts = Parts::clone(parts);
            match &part {
                Some(part) => drop(parts.0.insert(name.into(), part.clone())),
                None => drop(parts.0.remove(name)),
            }
            parts
        });
    }

    /// Drops the OpenAPI fragments of servers that no longer exist.
    fn forget_parts(&self, remotes: &[Arc<Remote>]) {
        let is_there = |name: &String| remotes.iter().any(|remote| remote.name == *name);
        if self.parts.load().0.keys().all(is_there) {
            return;
        }
        self.parts.rcu(|parts| {
            let mut parts = Parts::clone(parts);
            parts.0.retain(|name, _| is_there(name));
            parts
        });
    }
}

/// The sort key of a version: preferred ones first.
pub(super) fn order(remote: &Remote) -> (i32, String, i32, String) {
    let spec = &remote.spec;
    (
        spec.group_priority_minimum.saturating_neg(),
        remote.group().into(),
        spec.version_priority.saturating_neg(),
        remote.version().into(),
    )
}
