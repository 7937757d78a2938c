//! LIST: a consistent snapshot of a collection, complete or in pages.
//!
//! The stored JSON is concatenated without decoding it. A continue token contains the revision of the first
//! page and the last key, so all pages show the collection at that revision. It expires five minutes after the
//! first page, or when the history no longer reaches back to that revision.

use std::{sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use k8s_openapi::jiff::Timestamp;
use naru_apimachinery::{Served, protobuf};
use naru_model::{
    ApiError,
    validation::{FieldErrors, Path},
};
use naru_store::{Entry, Key, Revision, Snapshot, Store, StoreError};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    body::Body,
    body_piece::Parts,
    encoding::Encoding,
    form::{self, Form},
    open_requests::RequestSlot,
    query::Query,
    select::Filter,
};
use crate::registry::{ApiCall, Registry};

/// Longest wait for a revision that this member does not have yet.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Seconds for which a list can be continued: the interval at which Kubernetes compacts its history.
const TOKEN_LIFETIME_SECONDS: i64 = 300;
/// Lists larger than this are sent in chunks of this size, in bytes.
const PIECE_BYTES: usize = 64 << 10;
/// Minimum size in bytes of items that are sent without copying. Smaller ones are copied into a buffer, which is faster
/// than sending each separately.
const LARGE_BYTES: usize = 2 << 10;
/// Size of the buffers for small items, in bytes.
const BUFFER_BYTES: usize = 16 << 10;

/// The parameters that select a revision and a page of the collection.
#[derive(Debug)]
pub struct ListOptions {
    pub resource_version: String,
    pub version_match: VersionMatch,
    limit: usize,
    token: Option<ContinueToken>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionMatch {
    Unset,
    Exact,
    NotOlderThan,
}

/// The contents of a continue token, encoded as in Kubernetes.
#[derive(Debug, Serialize, Deserialize)]
struct ContinueToken {
    v: String,
    /// The revision of the first page; -1 continues with the newest state.
    rv: i64,
    /// `namespace/name` of the last object on the previous page.
    start: String,
    /// The remaining item count, if known. It need not be recounted, as all pages have the same revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    left: Option<usize>,
    /// The time of the first page, in seconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    since: Option<i64>,
}

impl ListOptions {
    /// Parses the options of a list, or of a watch, which allows other combinations.
    ///
    /// # Errors
    /// 422 with a cause for each invalid combination; 400 for malformed numbers and tokens.
    pub fn parse(query: &Query<'_>, is_watch: bool) -> Result<Self, ApiError> {
        let resource_version = query.text("resourceVersion").to_owned();
        let version_match = check_combination(query, is_watch)?;
        revision_of(&resource_version)?;
        let limit = query.number("limit")?.unwrap_or(0).max(0) as usize;
        query.number("timeoutSeconds")?;
        let token = match query.text("continue") {
            "" => None,
            text => Some(ContinueToken::decode(text)?),
        };
        if token.is_some() && !resource_version.is_empty() && resource_version != "0" {
            return Err(ApiError::BadRequest(
                "specifying resource version is not allowed when using continue".into(),
            ));
        }
        Ok(Self { resource_version, version_match, limit, token })
    }
}

/// Parses `resourceVersion`; 0 if it is empty.
pub fn revision_of(text: &str) -> Result<Revision, ApiError> {
    match text {
        "" => Ok(Revision(0)),
        text => text.parse().map(Revision).map_err(|_| {
            ApiError::BadRequest(format!(
                "resourceVersion: Invalid value: {text:?}: strconv.ParseUint: parsing {text:?}: invalid syntax"
            ))
        }),
    }
}

/// Parses `resourceVersionMatch`, and checks that it is allowed with the other options.
fn check_combination(query: &Query<'_>, is_watch: bool) -> Result<VersionMatch, ApiError> {
    let mut errors = FieldErrors::default();
    let path = Path::new("resourceVersionMatch");
    let text = query.text("resourceVersionMatch");
    let sends_initial = query.has("sendInitialEvents");
    if is_watch {
        if sends_initial && text != "NotOlderThan" {
            errors
                .forbidden(&path, "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan");
        }
        if !text.is_empty() && !sends_initial {
            errors.forbidden(
                &path,
                "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided",
            );
        }
        if !matches!(text, "" | "NotOlderThan") {
            errors.not_supported(&path, text, &["NotOlderThan"]);
        }
    } else {
        if !text.is_empty() && query.text("resourceVersion").is_empty() {
            errors.forbidden(&path, "resourceVersionMatch is forbidden unless resourceVersion is provided");
        }
        if !matches!(text, "" | "Exact" | "NotOlderThan") {
            errors.not_supported(&path, text, &["Exact", "NotOlderThan", ""]);
        }
        if text == "Exact" && query.text("resourceVersion") == "0" {
            errors.forbidden(&path, "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"");
        }
    }
    if !text.is_empty() && !query.text("continue").is_empty() {
        errors.forbidden(&path, "resourceVersionMatch is forbidden when continue is provided");
    }
    if sends_initial && !is_watch {
        errors.forbidden(&Path::new("sendInitialEvents"), "sendInitialEvents is forbidden for list");
    }
    if !errors.is_empty() {
        let kind = "ListOptions.meta.k8s.io".into();
        return Err(ApiError::Invalid { kind, name: String::new(), errors: errors.0 });
    }
    Ok(match text {
        "Exact" => VersionMatch::Exact,
        "NotOlderThan" => VersionMatch::NotOlderThan,
        _ => VersionMatch::Unset,
    })
}

impl ContinueToken {
    fn decode(text: &str) -> Result<Self, ApiError> {
        let refuse = || ApiError::BadRequest("invalid continue token: it was not made by this server".into());
        let bytes = BASE64.decode(text.trim_end_matches('=')).map_err(|_| refuse())?;
        let token: Self = serde_json::from_slice(&bytes).map_err(|_| refuse())?;
        if token.v != "meta.k8s.io/v1" || !token.start.contains('/') {
            return Err(refuse());
        }
        Ok(token)
    }

    fn encode(rv: i64, start: &str, left: Option<usize>, since: Option<i64>) -> String {
        let token = Self { v: "meta.k8s.io/v1".into(), rv, start: start.into(), left, since };
        BASE64.encode(form::to_bytes(&token))
    }

    fn is_too_old(&self, now: Timestamp) -> bool {
        self.since.is_some_and(|since| now.as_second().saturating_sub(since) > TOKEN_LIFETIME_SECONDS)
    }

    /// The error for an expired token, with one that continues in the newest state.
    fn expired(&self) -> ApiError {
        ApiError::ContinueExpired { token: Self::encode(-1, &self.start, None, None) }
    }

    fn after(&self, resource: &str) -> Key {
        let (namespace, name) = self.start.split_once('/').unwrap_or_default();
        Key::new(resource, namespace, name)
    }
}

/// The snapshot that `options` select.
pub async fn view(store: &Store, served: &Served, options: &ListOptions) -> Result<Snapshot, ApiError> {
    if let Some(token) = &options.token {
        if token.rv < 0 {
            return Ok(store.snapshot());
        }
        if token.is_too_old(Timestamp::now()) {
            return Err(token.expired());
        }
        return store.resource_at(&served.storage, Revision(token.rv as u64)).map_err(|error| match error {
            StoreError::Expired(_) => token.expired(),
            other => other.into(),
        });
    }
    let requested = match options.resource_version.as_str() {
        "" => {
            store.read_index().await?;
            return Ok(store.snapshot());
        }
        "0" => return Ok(store.snapshot()),
        text => revision_of(text)?,
    };
    wait_for(store, requested).await?;
    // Without `resourceVersionMatch`, Kubernetes reads exactly the given version if a page is requested.
    let is_exact = options.version_match == VersionMatch::Exact
        || (options.version_match == VersionMatch::Unset && options.limit > 0);
    if is_exact { Ok(store.resource_at(&served.storage, requested)?) } else { Ok(store.snapshot()) }
}

/// Waits a few seconds for a revision that the client knows from another member.
pub async fn wait_for(store: &Store, requested: Revision) -> Result<(), ApiError> {
    if store.snapshot().revision() >= requested {
        return Ok(());
    }
    match tokio::time::timeout(TIMEOUT, store.wait_for(requested)).await {
        Ok(result) => Ok(result?),
        Err(_) => {
            Err(ApiError::NotYetThere { requested: requested.0, current: store.snapshot().revision().0 })
        }
    }
}

/// Handles a LIST in the requested form.
pub async fn list(
    registry: &Registry,
    served: &Arc<Served>,
    call: &ApiCall<'_>,
    (form, encoding): (Form, Encoding),
    query: &Query<'_>,
    slot: &RequestSlot,
) -> Result<Body, ApiError> {
    let options = ListOptions::parse(query, false)?;
    let filter = Filter::new(served, call, query)?;
    let view = view(registry.store(), served, &options).await?;
    let page = Page::read(&view, &filter, &options, served);
    slot.set_backlog(&page.entries)?;
    served.kind.prepare(&page.entries).await.map_err(|error| ApiError::Internal(error.to_string()))?;
    let since = options.token.as_ref().and_then(|token| token.since);
    let metadata = page.metadata(since.unwrap_or_else(|| Timestamp::now().as_second()));
    handle(served, (form, encoding), page.entries, metadata).await
}

/// A list of `entries` in the requested form.
pub async fn handle(
    served: &Served,
    (form, encoding): (Form, Encoding),
    entries: Vec<Arc<Entry>>,
    metadata: Value,
) -> Result<Body, ApiError> {
    match form {
        Form::Plain => {
            let is_as_stored = |entry: &Arc<Entry>| served.kind.is_served_as_stored(entry);
            let converts = served.conversion.is_some() || !entries.iter().all(is_as_stored);
            let list = ListTypes {
                kind: served.info.kind,
                list_kind: &served.list_kind,
                api_version: &served.api_version,
                names_items: served.kind.is_custom(),
            };
            let items = entries.into_iter();
            if converts {
                let items: Result<Vec<_>, _> = items.map(|entry| form::plain(served, &entry)).collect();
                return encode(encoding, &list, metadata, items?.into_iter()).await;
            }
            encode(encoding, &list, metadata, items.map(|entry| entry.json.clone())).await
        }
        Form::Metadata { version, .. } => {
            let items = entries.into_iter().map(move |entry| form::metadata(version, &entry));
            let list = ListTypes {
                kind: form::METADATA_KIND,
                list_kind: "PartialObjectMetadataList",
                api_version: version.api_version(),
                names_items: true,
            };
            encode(encoding, &list, metadata, items).await
        }
        Form::Table { version, include } => {
            let rows = form::rows(served, entries, include, version)?;
            Ok(form::table(version, metadata, Some(form::columns(served)), &rows).into())
        }
    }
}

/// One page of a collection.
struct Page {
    entries: Vec<Arc<Entry>>,
    /// The key of the last entry, if more follow.
    cut_at: Option<Key>,
    remaining: Option<usize>,
    revision: Revision,
}

impl Page {
    fn read(view: &Snapshot, filter: &Filter, options: &ListOptions, served: &Served) -> Self {
        let after = options.token.as_ref().map(|token| token.after(&served.storage));
        let mut matching =
            view.range_in(&filter.scope, after.as_ref(), filter.bucket).filter(|entry| filter.matches(entry));
        let limit = if options.limit == 0 { usize::MAX } else { options.limit };
        let entries: Vec<_> = matching.by_ref().take(limit).collect();
        let has_more = entries.len() == limit && matching.next().is_some();
        let cut_at = entries.last().filter(|_| has_more).map(|entry| entry.key.clone());
        // As in Kubernetes, there is no count with a selector.
        let remaining = cut_at.as_ref().filter(|_| filter.is_everything()).map(|_| {
            let left = match &options.token {
                None => Some(view.count(&filter.scope)),
                Some(token) => token.left.filter(|_| token.rv >= 0),
            };
            left.and_then(|left| left.checked_sub(entries.len())).unwrap_or_else(|| 1 + matching.count())
        });
        // All pages carry the revision of the first one.
        let revision = match &options.token {
            Some(token) if token.rv >= 0 => Revision(token.rv as u64),
            _ => view.revision(),
        };
        Self { entries, cut_at, remaining, revision }
    }

    /// `since` is the time of the first page, in seconds since 1970.
    fn metadata(&self, since: i64) -> Value {
        // An empty store has revision 0, but as a `resourceVersion` "0" means any version. With 1, a watch
        // misses nothing either.
        let mut metadata = json!({ "resourceVersion": self.revision.0.max(1).to_string() });
        if let Some(key) = &self.cut_at {
            let start = format!("{}/{}", key.namespace(), key.name());
            metadata["continue"] =
                ContinueToken::encode(self.revision.0 as i64, &start, self.remaining, Some(since)).into();
        }
        if let Some(remaining) = self.remaining {
            metadata["remainingItemCount"] = remaining.into();
        }
        metadata
    }
}

/// The kind and API version of a list and of its items.
struct ListTypes<'a> {
    kind: &'a str,
    list_kind: &'a str,
    api_version: &'a str,
    /// Whether each item has its own `kind` and `apiVersion`, as in Kubernetes for custom resources and
    /// metadata.
    names_items: bool,
}

/// Encodes a list as JSON or protobuf. YAML is made of the JSON later, which must be in one chunk for that.
async fn encode(
    encoding: Encoding,
    types: &ListTypes<'_>,
    metadata: Value,
    items: impl Iterator<Item = Bytes> + Send + 'static,
) -> Result<Body, ApiError> {
    if encoding == Encoding::Protobuf
        && let Some(mut list) = protobuf::List::new(types.api_version, types.kind, &metadata)
    {
        // A large list takes long to encode, and would block a thread that serves other requests.
        let made = tokio::task::spawn_blocking(move || {
            items.for_each(|item| list.push(&item));
            list.finish()
        });
        let bytes = made.await.map_err(|error| ApiError::Internal(error.to_string()))?;
        return Ok(Bytes::from(bytes).into());
    }
    let body = join(types, &metadata, items);
    Ok(match body {
        Body::Parts(pieces) if encoding == Encoding::Yaml => whole(pieces).into(),
        other => other,
    })
}

/// The JSON `{"kind":…,"apiVersion":…,"metadata":…,"items":[…]}`, in one chunk if it is small.
fn join(
    types: &ListTypes<'_>,
    metadata: &Value,
    items: impl Iterator<Item = Bytes> + Send + 'static,
) -> Body {
    let ListTypes { kind, list_kind, api_version, names_items } = types;
    let head =
        format!(r#"{{"kind":"{list_kind}","apiVersion":"{api_version}","metadata":{metadata},"items":["#);
    let name = if *names_items {
        String::new()
    } else {
        format!(r#"{{"apiVersion":"{api_version}","kind":"{kind}","#)
    };
    let mut pieces = Pieces::new(&head, name, items);
    let first = pieces.next();
    if pieces.is_over { whole(first).into() } else { Body::Parts(Box::new(first.into_iter().chain(pieces))) }
}

/// Concatenates all chunks.
fn whole(pieces: impl IntoIterator<Item = Parts>) -> Bytes {
    let texts: Vec<_> = pieces.into_iter().flat_map(Parts::into_texts).collect();
    texts.concat().into()
}

/// The JSON of a list in chunks of about [`PIECE_BYTES`].
struct Pieces<I> {
    items: I,
    /// The JSON prefix with kind and API version that is stripped from each item; "" if items keep it.
    name: String,
    buffer: BytesMut,
    is_first: bool,
    is_over: bool,
}

impl<I: Iterator<Item = Bytes>> Iterator for Pieces<I> {
    type Item = Parts;

    fn next(&mut self) -> Option<Parts> {
        if self.is_over {
            return None;
        }
        let mut parts = Parts::default();
        while parts.len() + self.buffer.len() < PIECE_BYTES {
            let Some(mut item) = self.items.next() else {
                self.put(b"]}");
                self.is_over = true;
                break;
            };
            if !std::mem::take(&mut self.is_first) {
                self.put(b",");
            }
            if !self.name.is_empty() && item.starts_with(self.name.as_bytes()) {
                item.advance(self.name.len());
                self.put(b"{");
            }
            if item.len() < LARGE_BYTES {
                self.put(&item);
            } else {
                parts.push(self.buffer.split().freeze());
                parts.push(item);
            }
        }
        parts.push(self.buffer.split().freeze());
        Some(parts)
    }
}

impl<I> Pieces<I> {
    fn new(head: &str, name: String, items: I) -> Self {
        let mut buffer = BytesMut::with_capacity(BUFFER_BYTES);
        buffer.put_slice(head.as_bytes());
        Self { items, name, buffer, is_first: true, is_over: false }
    }

    fn put(&mut self, text: &[u8]) {
        if self.buffer.capacity() - self.buffer.len() < text.len() {
            self.buffer.reserve(BUFFER_BYTES);
        }
        self.buffer.put_slice(text);
    }
}

/// All objects that match a request's selectors, for `deletecollection`.
pub async fn entries(
    registry: &Registry,
    served: &Arc<Served>,
    call: &ApiCall<'_>,
    query: &Query<'_>,
) -> Result<Vec<Arc<Entry>>, ApiError> {
    let options = ListOptions::parse(query, false)?;
    let filter = Filter::new(served, call, query)?;
    let view = view(registry.store(), served, &options).await?;
    Ok(Page::read(&view, &filter, &options, served).entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<ListOptions, String> {
        ListOptions::parse(&Query::parse(Some(text)), false).map_err(|error| error.to_string())
    }

    #[test]
    fn a_continue_token_round_trips() {
        let token = ContinueToken::decode(&ContinueToken::encode(7, "shop/web-0", Some(3), None))
            .expect("our own token");
        assert_eq!((token.rv, token.start.as_str(), token.left), (7, "shop/web-0", Some(3)));
        assert_eq!(token.after("pods"), Key::new("pods", "shop", "web-0"));
        assert_eq!(ContinueToken::decode("nonsense").expect_err("no token").code(), 400);
    }

    #[tokio::test]
    async fn an_old_continue_token_expires_with_one_that_goes_on() {
        let client = crate::testing::client();
        let served = client.registry().kinds().all()[0].clone();
        let continued = async |token: String| {
            let options = parse(&format!("continue={token}")).expect("our own token");
            view(client.store(), &served, &options).await.err()
        };
        let token =
            |age: i64| ContinueToken::encode(1, "shop/a", None, Some(Timestamp::now().as_second() - age));
        assert!(continued(token(0)).await.is_none());
        let error = continued(token(TOKEN_LIFETIME_SECONDS + 1)).await;
        let Some(ApiError::ContinueExpired { token }) = error else { panic!("not expired: {error:?}") };
        assert!(continued(token).await.is_none());
    }

    #[test]
    fn resource_version_match_requires_a_resource_version() {
        assert_eq!(
            parse("resourceVersionMatch=Exact").expect_err("no version"),
            "ListOptions.meta.k8s.io \"\" is invalid: resourceVersionMatch: Forbidden: resourceVersionMatch is \
             forbidden unless resourceVersion is provided"
        );
        let options = parse("resourceVersionMatch=NotOlderThan&resourceVersion=5").expect("fine");
        assert_eq!(options.version_match, VersionMatch::NotOlderThan);
    }

    #[test]
    fn the_pieces_of_a_large_list_form_valid_json() {
        // Some of these are copied, others are sent without copying.
        let texts: Vec<_> = (0..1000).map(|number| "x".repeat(number * 7 % 5000)).collect();
        let item = |text: &String| format!(r#"{{"kind":"A","text":"{text}"}}"#).into();
        let items = texts.iter().map(item);
        let pieces: Vec<_> = Pieces::new("{\"items\":[", r#"{"kind":"A","#.into(), items).collect();
        assert!(pieces.len() > 1 && pieces.iter().all(|piece| piece.len() < PIECE_BYTES + 5100));
        let list: Value = serde_json::from_slice(&whole(pieces)).expect("valid JSON");
        let expected: Vec<_> = texts.iter().map(|text| json!({ "text": text })).collect();
        assert_eq!(list["items"], json!(expected));
    }
}
