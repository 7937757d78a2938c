//! Caches discovery and OpenAPI documents until the set of served resources changes.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Weak},
};

use bytes::Bytes;
use naru_apimachinery::{Kinds, Served};
use naru_model::ApiError;
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::{form, openapi};

/// The cache of discovery and OpenAPI documents.
#[derive(Default)]
pub struct Documents {
    /// Locked for one map operation.
    cached: Mutex<CachedDocuments>,
}

/// The documents for one set of served resources.
#[derive(Default)]
struct CachedDocuments {
    kinds: Weak<Kinds>,
    /// By path and format.
    documents: HashMap<String, Document>,
    /// Hashes of OpenAPI v3 documents by path. The index contains all of them, but few of the documents are
    /// ever requested.
    tags: HashMap<String, String>,
}

impl CachedDocuments {
    /// An empty cache for `kinds`. Keeps the hashes of documents without custom resources, as these cannot
    /// have changed.
    fn of(kinds: &Arc<Kinds>, mut tags: HashMap<String, String>) -> Self {
        let (custom, built_in): (Vec<_>, Vec<_>) =
            kinds.all().iter().partition(|served| served.kind.is_custom());
        let paths = |resources: Vec<&Arc<Served>>| -> HashSet<String> {
            resources.into_iter().map(|served| openapi::group_version_path(served)).collect()
        };
        let (custom, built_in) = (paths(custom), paths(built_in));
        tags.retain(|path, _| built_in.contains(path) && !custom.contains(path));
        Self { kinds: Arc::downgrade(kinds), documents: HashMap::new(), tags }
    }
}

/// A document and its hash, which clients know as its ETag.
#[derive(Clone)]
pub struct Document {
    pub bytes: Bytes,
    pub etag: String,
}

impl Document {
    pub fn new(value: &Value) -> Self {
        Self::of_bytes(form::to_bytes(value))
    }

    pub fn of_bytes(bytes: Bytes) -> Self {
        let etag = hex::encode_upper(Sha256::digest(&bytes));
        Self { bytes, etag }
    }
}

impl Documents {
    /// The cached document `name`; calls `make` if there is none yet.
    pub fn get(
        &self,
        kinds: &Arc<Kinds>,
        name: String,
        make: impl FnOnce() -> Result<Value, ApiError>,
    ) -> Result<Document, ApiError> {
        self.get_or(kinds, name, || Ok(Document::new(&make()?)))
    }

    pub fn get_or(
        &self,
        kinds: &Arc<Kinds>,
        name: String,
        make: impl FnOnce() -> Result<Document, ApiError>,
    ) -> Result<Document, ApiError> {
        let known = self.cached(kinds).documents.get(&name).cloned();
        if let Some(document) = known {
            return Ok(document);
        }
        // Made without the lock. Two requests may do the same work at the same time, which does no harm.
        let document = make()?;
        self.cached(kinds).documents.insert(name, document.clone());
        Ok(document)
    }

    /// The hash of the OpenAPI v3 document for `path`, such as `apis/apps/v1`.
    pub fn v3_tag(&self, kinds: &Arc<Kinds>, path: &str) -> Result<String, ApiError> {
        let known = self.cached(kinds).tags.get(path).cloned();
        if let Some(tag) = known {
            return Ok(tag);
        }
        let tag = Document::new(&v3_document(kinds, path)?).etag;
        self.cached(kinds).tags.insert(path.to_owned(), tag.clone());
        Ok(tag)
    }

    /// Drops the documents whose names begin with `prefix`.
    pub fn forget(&self, kinds: &Arc<Kinds>, prefix: &str) {
        self.cached(kinds).documents.retain(|name, _| !name.starts_with(prefix));
    }

    /// The cache for `kinds`. A cache for other kinds is replaced.
    fn cached(&self, kinds: &Arc<Kinds>) -> MutexGuard<'_, CachedDocuments> {
        let mut cached = self.cached.lock();
        if cached.kinds.as_ptr() != Arc::as_ptr(kinds) {
            let tags = std::mem::take(&mut cached.tags);
            *cached = CachedDocuments::of(kinds, tags);
        }
        cached
    }
}

/// The OpenAPI v3 document of a group version, or of one of its parent paths.
pub fn v3_document(kinds: &Kinds, path: &str) -> Result<Value, ApiError> {
    let served = kinds.all().iter().filter(|served| openapi::group_version_path(served) == path);
    let served: Vec<Arc<Served>> = served.cloned().collect();
    match served.as_slice() {
        [] => openapi::v3_root_document(kinds.all(), path).ok_or(ApiError::NoSuchPath),
        served => Ok(openapi::v3_document(served)),
    }
}
