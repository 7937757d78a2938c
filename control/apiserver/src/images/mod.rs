//! The cluster's image store: WebAssembly files and container images that users import under a name, for
//! every node to fetch.
//!
//! A name and the digest that it points at are an entry of the replicated store. The content is a file,
//! `blobs/sha256/HEX` in this member's directory: the WebAssembly file, or an archive with one container image. It is
//! written before a name points at it, and removed when no name does any more. Other members copy it from there. Not
//! here: the images that a node keeps and reading archives (`oci-fallback`), and the connections to other members.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use k8s_openapi::jiff::Timestamp;
use naru_model::image_name::{self, ImageName};
use naru_store::{
    Change, Draft, Entry, Key, MemberStatus, Op, Precondition, Revision, Scope, Snapshot, Store, StoreError,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::io::AsyncWriteExt as _;

/// Largest WebAssembly file that can be imported, in bytes.
const MAX_WASM_BYTES: u64 = 512 << 20;
/// Largest archive that can be imported, in bytes.
const MAX_ARCHIVE_BYTES: u64 = 16 << 30;
/// How long a node waits for content that this member is still copying.
const COPY_TIMEOUT: Duration = Duration::from_mins(1);
const COPY_POLL: Duration = Duration::from_millis(50);
/// Minimum and maximum time that an import waits for other members to replicate its blob.
const MAJORITY_TIMEOUT: (Duration, Duration) = (Duration::from_secs(10), Duration::from_mins(4));
/// The minimum expected replication speed, in bytes per second.
const COPY_SPEED: u64 = 10 << 20;
/// The internal resource under which image names are stored; the API does not serve it.
const IMAGES: &str = "~images";

/// An image name and the content that it points at.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LibraryImage {
    pub name: String,
    /// `sha256:…` of the WebAssembly file, or the container image's id (its manifest digest).
    pub digest: String,
    /// `sha256:…` of the archive with the container image. `None` for WebAssembly files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<String>,
    /// In bytes.
    pub size: u64,
    pub created: Timestamp,
}

impl LibraryImage {
    /// The digest of the image's blob.
    fn blob(&self) -> &str {
        self.archive.as_ref().unwrap_or(&self.digest)
    }
}

/// The images of the cluster at one revision of the store.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Listing {
    pub revision: u64,
    /// Sorted by name; `None` if nothing has changed since the revision that the client named.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub items: Option<Vec<LibraryImage>>,
}

/// Why an image could not be imported, read or removed.
#[derive(Debug, thiserror::Error)]
pub enum LibraryError {
    #[error("image \"{0}\" not found")]
    NotFound(String),
    #[error("image name \"{name}\" is invalid: {reason}")]
    InvalidName { name: String, reason: &'static str },
    #[error(
        "image name \"{name}\" has another digest than the image, {digest}, perhaps that of an index for several platforms: use the image's digest, or a tag"
    )]
    OtherDigest { name: String, digest: String },
    #[error("the file is not WebAssembly: it does not start with \\0asm")]
    NotWasm,
    #[error("image id \"{0}\" is invalid: it must be sha256: and 64 hexadecimal digits")]
    InvalidId(String),
    #[error("the image is larger than {limit} bytes")]
    TooLarge { limit: u64 },
    #[error("the upload ended early: {0}")]
    Interrupted(String),
    #[error("the image store {path} cannot be used: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Tracks the replication of image blobs to other members.
pub trait ImageCopies: Send + Sync {
    /// All members but this one.
    fn others(&self) -> Vec<MemberStatus>;
    /// Whether the member at `address` confirms within a few seconds that it has the blob.
    fn is_at<'a>(&'a self, address: &'a str, digest: &'a str) -> BoxFuture<'a, bool>;
    /// Waits until a majority of the voters have the content that this member has. May wait for ever.
    fn reach_majority<'a>(&'a self, digest: &'a str) -> BoxFuture<'a, ()>;
}

/// The image store. One per control-plane process.
pub struct ImageLibrary {
    dir: PathBuf,
    store: Store,
    /// Held while a blob is moved into place and until a name points at it, so that removing another name
    /// cannot delete it.
    turn: tokio::sync::Mutex<()>,
    uploads: AtomicU64,
    /// A reference count: each [`FrozenImages`] holds a clone.
    frozen: Arc<()>,
    copies: Option<Arc<dyn ImageCopies>>,
}

/// The blobs of all images at one point in time. None is deleted until this value is dropped.
pub struct FrozenImages {
    /// The files' paths, with their sizes in bytes.
    pub files: Vec<(PathBuf, u64)>,
    _frozen: Arc<()>,
}

impl ImageLibrary {
    /// Opens the image store in `dir`. Corruption is logged and affects only the damaged images: the control plane
    /// still starts.
    pub async fn open(dir: &Path, store: Store) -> Self {
        let turn = tokio::sync::Mutex::default();
        let (uploads, frozen) = (AtomicU64::new(0), Arc::default());
        let library = Self { dir: dir.to_owned(), store, turn, uploads, frozen, copies: None };
        let _ = std::fs::remove_dir_all(library.uploads_dir()); // Unfinished uploads of an earlier process.
        match library.adopt_index().await {
            // A member that does not know the latest names must not remove anything.
            Ok(()) if library.store.read_index().await.is_err() => (),
            Ok(()) => library.remove_unnamed_blobs(),
            // Blobs stay: names in the old index may need them.
            Err(error) => {
                tracing::error!(
                    %error,
                    "cannot move image names from index.json to the store; the next start tries again"
                );
            }
        }
        library
    }

    /// Sets the access to other members' copies, for a control plane that may have several members.
    pub fn with_copies(self, copies: Arc<dyn ImageCopies>) -> Self {
        Self { copies: Some(copies), ..self }
    }

    /// Waits until an imported image would outlive this member, as its name does. Returns whether that happened in
    /// time.
    pub async fn wait_for_copies(&self, image: &LibraryImage) -> bool {
        let Some(copies) = &self.copies else { return true };
        let (least, most) = MAJORITY_TIMEOUT;
        let timeout = most.min(least + Duration::from_secs(image.size / COPY_SPEED));
        tokio::time::timeout(timeout, copies.reach_majority(image.blob())).await.is_ok()
    }

    /// The name of an image whose blob exists only on the member `leaving`.
    pub async fn only_at(&self, leaving: &str) -> Option<String> {
        let others = self.copies.as_ref()?.others();
        let (other_leaving, staying): (Vec<_>, Vec<_>) =
            others.into_iter().partition(|other| other.name == leaving);
        let is_listed = self.store.members().iter().any(|member| member.name == leaving);
        let is_this_one = is_listed && other_leaving.is_empty();
        // An error can be ignored: without a leader, no member is removed.
        let _ = self.store.read_index().await;
        for image in self.list().items? {
            let is_here = self.blob(image.blob()).is_some();
            let is_at_risk = if is_this_one {
                is_here
            } else {
                !is_here && self.is_at_any(&other_leaving, image.blob()).await
            };
            if is_at_risk && !self.is_at_any(&staying, image.blob()).await {
                return Some(image.name);
            }
        }
        None
    }

    /// Whether any of these members has the blob.
    async fn is_at_any(&self, members: &[MemberStatus], digest: &str) -> bool {
        let Some(copies) = &self.copies else { return false };
        let mut responses: FuturesUnordered<_> =
            members.iter().map(|member| copies.is_at(&member.address, digest)).collect();
        while let Some(has_it) = responses.next().await {
            if has_it {
                return true;
            }
        }
        false
    }

    /// The names of the images whose blobs this member lacks.
    pub fn names_without_content(&self) -> Vec<String> {
        let view = self.store.snapshot();
        images(&view).filter(|image| self.blob(image.blob()).is_none()).map(|image| image.name).collect()
    }

    /// All images.
    pub fn list(&self) -> Listing {
        let view = self.store.snapshot();
        Listing { revision: view.revision().0, items: Some(images(&view).collect()) }
    }

    /// Long poll: returns all images once they differ from those at revision `since`, or a listing without items after
    /// `timeout`.
    pub async fn changes(&self, since: Revision, timeout: Duration) -> Result<Listing, LibraryError> {
        self.store.read_index().await?;
        // The history no longer reaches back to `since`, so the images may have changed.
        let Ok(mut changes) = self.store.watch(Scope::all(IMAGES), since) else { return Ok(self.list()) };
        let change = if timeout.is_zero() {
            // No timer, as the shortest one takes a millisecond, and each new pod waits for this response.
            changes.try_next().transpose()
        } else {
            tokio::time::timeout(timeout, changes.next()).await.ok()
        };
        match change {
            Some(_) => Ok(self.list()),
            None => Ok(Listing { revision: changes.progress().0, items: None }),
        }
    }

    /// Stores the bytes of `body` as image `name`, replacing an earlier image of that name. With `id`, it is an
    /// archive with the container image of this id, else a WebAssembly file.
    pub async fn import<E: std::fmt::Display>(
        &self,
        name: &str,
        id: Option<&str>,
        body: impl Stream<Item = Result<Bytes, E>> + Unpin,
        now: Timestamp,
    ) -> Result<LibraryImage, LibraryError> {
        check_name(name)?;
        if let Some(id) = id.filter(|id| !is_digest(id)) {
            return Err(LibraryError::InvalidId(id.into()));
        }
        let upload = self.begin_upload().await?;
        let received = self.receive(&upload, body, id.is_none()).await.and_then(|(blob, size)| {
            let digest = id.unwrap_or(&blob);
            if image_name::fits_digest(name, digest) {
                return Ok((blob, size));
            }
            Err(LibraryError::OtherDigest { name: name.into(), digest: digest.into() })
        });
        let (blob, size) = match received {
            Ok(received) => received,
            Err(error) => {
                let _ = tokio::fs::remove_file(&upload).await;
                return Err(error);
            }
        };
        let _turn = self.turn.lock().await;
        self.store_blob(&upload, &blob)
            .map_err(|source| LibraryError::Io { path: self.blob_path(&blob), source })?;
        let (digest, archive) = match id {
            Some(id) => (id.to_owned(), Some(blob)),
            None => (blob, None),
        };
        let image = LibraryImage { name: name.into(), digest, archive, size, created: now };
        let before = self.find(name);
        if let Err(error) = self.store.transact(vec![put(&image)]).await {
            if !matches!(error, StoreError::OutcomeUnknown) {
                self.remove_unless_named(image.blob());
            }
            return Err(error.into());
        }
        if let Some(before) = before {
            self.remove_unless_named(before.blob());
        }
        Ok(image)
    }

    /// Removes an image name, and its blob if no other name refers to it.
    pub async fn remove(&self, name: &str) -> Result<(), LibraryError> {
        let _turn = self.turn.lock().await;
        let image = self.find(name).ok_or_else(|| LibraryError::NotFound(name.into()))?;
        let remove = Op { key: key(name), precondition: Precondition::Any, change: Change::Delete };
        self.store.transact(vec![remove]).await?;
        self.remove_unless_named(image.blob());
        Ok(())
    }

    /// Takes a snapshot of the store, and pins the blobs of all images in it.
    pub async fn freeze(&self) -> (Snapshot, FrozenImages) {
        if self.store.members().len() > 1 {
            let _ = self.store.read_index().await;
            let others = self.copies.as_ref().map(|copies| copies.others()).unwrap_or_default();
            for digest in self.missing() {
                if self.is_at_any(&others, &digest).await {
                    self.blob_when_copied(&digest).await;
                }
            }
        }
        // The lock keeps images from being removed between taking the snapshot and freezing the files.
        let _turn = self.turn.lock().await;
        let view = self.store.snapshot();
        let blobs: BTreeSet<_> = images(&view).map(|image| self.blob_path(image.blob())).collect();
        let with_size = |path: PathBuf| match path.metadata() {
            Ok(metadata) => Some((path, metadata.len())),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "an image is missing in the snapshot");
                None
            }
        };
        let files = blobs.into_iter().filter_map(with_size).collect();
        (view, FrozenImages { files, _frozen: self.frozen.clone() })
    }

    /// The path of the blob `digest`, if this member has it.
    pub fn blob(&self, digest: &str) -> Option<PathBuf> {
        let path = self.blob_path(digest);
        (is_digest(digest) && path.exists()).then_some(path)
    }

    /// The digests of the blobs that this member lacks.
    pub fn missing(&self) -> BTreeSet<String> {
        let view = self.store.snapshot();
        images(&view).map(|image| image.blob().to_owned()).filter(|blob| self.blob(blob).is_none()).collect()
    }

    /// Waits for a change of the images, or `timeout`.
    pub async fn changed(&self, since: Revision, timeout: Duration) {
        if let Ok(mut changes) = self.store.watch(Scope::all(IMAGES), since) {
            let _ = tokio::time::timeout(timeout, changes.next()).await;
        }
    }

    /// As [`ImageLibrary::blob`], but waits while this member copies the content from another one.
    pub async fn blob_when_copied(&self, digest: &str) -> Option<PathBuf> {
        let deadline = Instant::now() + COPY_TIMEOUT;
        loop {
            let found = self.blob(digest);
            if self.store.members().len() <= 1
                || found.is_some()
                || Instant::now() > deadline
                || !self.missing().contains(digest)
            {
                return found;
            }
            tokio::time::sleep(COPY_POLL).await;
        }
    }

    /// Deletes blobs whose image names were removed through another member.
    pub async fn tidy(&self) {
        let _turn = self.turn.lock().await;
        if self.store.read_index().await.is_ok() {
            self.remove_unnamed_blobs();
        }
    }

    /// Stores a blob replicated from another member.
    pub async fn copy<E: std::fmt::Display>(
        &self,
        digest: &str,
        body: impl Stream<Item = Result<Bytes, E>> + Unpin,
    ) -> Result<(), LibraryError> {
        let upload = self.begin_upload().await?;
        let received = self.receive(&upload, body, false).await;
        let outcome = match received {
            Ok((blob, _)) if blob == digest => {
                let _turn = self.turn.lock().await;
                self.store_blob(&upload, &blob)
                    .map_err(|source| LibraryError::Io { path: self.blob_path(&blob), source })
            }
            Ok(_) => Err(LibraryError::Interrupted("it is not what was requested".into())),
            Err(error) => Err(error),
        };
        if outcome.is_err() {
            let _ = tokio::fs::remove_file(&upload).await;
        }
        outcome
    }

    /// A new path for an upload.
    async fn begin_upload(&self) -> Result<PathBuf, LibraryError> {
        for dir in [self.blobs_dir(), self.uploads_dir()] {
            let made = tokio::fs::create_dir_all(&dir).await;
            made.map_err(|source| LibraryError::Io { path: dir, source })?;
        }
        Ok(self.uploads_dir().join(self.uploads.fetch_add(1, Ordering::Relaxed).to_string()))
    }

    fn find(&self, name: &str) -> Option<LibraryImage> {
        let entry = self.store.snapshot().get(&key(name))?;
        image(&entry)
    }

    fn uploads_dir(&self) -> PathBuf {
        self.dir.join("uploads")
    }

    fn blobs_dir(&self) -> PathBuf {
        self.dir.join("blobs/sha256")
    }

    fn blob_path(&self, digest: &str) -> PathBuf {
        self.dir.join("blobs").join(digest.replacen(':', "/", 1))
    }

    /// Writes the upload to its file, syncs it, and returns its digest and size.
    async fn receive<E: std::fmt::Display>(
        &self,
        upload: &Path,
        mut body: impl Stream<Item = Result<Bytes, E>> + Unpin,
        is_wasm: bool,
    ) -> Result<(String, u64), LibraryError> {
        let limit = if is_wasm { MAX_WASM_BYTES } else { MAX_ARCHIVE_BYTES };
        let at = |source| LibraryError::Io { path: upload.to_owned(), source };
        let mut file = tokio::fs::File::create(upload).await.map_err(at)?;
        let (mut hash, mut size, mut head) = (Sha256::new(), 0u64, Vec::<u8>::new());
        while let Some(chunk) = body.next().await {
            let chunk = chunk.map_err(|error| LibraryError::Interrupted(error.to_string()))?;
            size += chunk.len() as u64;
            if size > limit {
                return Err(LibraryError::TooLarge { limit });
            }
            if head.len() < 4 {
                head.extend(chunk.iter().take(4 - head.len()));
            }
            hash.update(&chunk);
            file.write_all(&chunk).await.map_err(at)?;
        }
        if is_wasm && head.as_slice() != b"\0asm" {
            return Err(LibraryError::NotWasm);
        }
        file.sync_all().await.map_err(at)?;
        Ok((format!("sha256:{}", hex::encode(hash.finalize())), size))
    }

    /// Moves an upload to the path of its digest and syncs the directory: a name in the store must not outlive its
    /// content in a power failure.
    fn store_blob(&self, upload: &Path, digest: &str) -> io::Result<()> {
        std::fs::rename(upload, self.blob_path(digest))?;
        std::fs::File::open(self.blobs_dir())?.sync_all()
    }

    /// Removes a blob unless a name points at it. Files that a snapshot needs stay until the next start.
    fn remove_unless_named(&self, digest: &str) {
        let is_frozen = Arc::strong_count(&self.frozen) > 1;
        if !is_frozen && !images(&self.store.snapshot()).any(|image| image.blob() == digest) {
            let _ = std::fs::remove_file(self.blob_path(digest)); // Retried at the next start.
        }
    }

    /// Removes blobs without a name, which an earlier process left when it exited during an import or a removal.
    fn remove_unnamed_blobs(&self) {
        for blob in std::fs::read_dir(self.blobs_dir()).into_iter().flatten().flatten() {
            self.remove_unless_named(&format!("sha256:{}", blob.file_name().to_string_lossy()));
        }
    }

    /// Moves the names that earlier versions kept in `index.json` into the store.
    async fn adopt_index(&self) -> Result<(), LibraryError> {
        let path = self.dir.join("index.json");
        let at = |source| LibraryError::Io { path: path.clone(), source };
        let text = match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            read => read.map_err(at)?,
        };
        let (mut images, is_whole) = read_index(&text);
        if !is_whole {
            tracing::warn!(
                path = %path.display(),
                found = images.len(),
                "the index of images is damaged: images that are not in `naru image ls` have to be imported again"
            );
        }
        images.retain(|image| self.find(&image.name).is_none());
        // Names such as `web` and `web:latest` are one now; the newer image stays.
        images.sort_by_key(|image| image.created);
        if !images.is_empty() {
            self.store.transact(images.iter().map(put).collect()).await?;
        }
        std::fs::remove_file(&path).map_err(at)
    }
}

/// The store key of an image name; `web` and `web:latest` share one key.
fn key(name: &str) -> Key {
    Key::new(IMAGES, "", image_name::short(name))
}

fn put(image: &LibraryImage) -> Op {
    let value = serde_json::to_value(image).expect("an image serializes");
    let draft = Draft::from_value(&value).expect("it has no metadata");
    Op { key: key(&image.name), precondition: Precondition::Any, change: Change::Put(draft) }
}

fn images(view: &Snapshot) -> impl Iterator<Item = LibraryImage> {
    view.range(&Scope::all(IMAGES), None).filter_map(|entry| image(&entry))
}

fn image(entry: &Entry) -> Option<LibraryImage> {
    serde_json::from_slice(&entry.json).ok()
}

/// Parses the legacy index. Returns the readable images, and whether all were readable. Entries are not nested, so each
/// ends at the next closing brace.
fn read_index(text: &[u8]) -> (Vec<LibraryImage>, bool) {
    if let Ok(images) = serde_json::from_slice(text) {
        return (images, true);
    }
    let entry = |piece: &[u8]| {
        let start = piece.iter().rposition(|byte| *byte == b'{')?;
        serde_json::from_slice(&piece[start..]).ok()
    };
    (text.split_inclusive(|byte| *byte == b'}').filter_map(entry).collect(), false)
}

fn is_digest(text: &str) -> bool {
    text.strip_prefix("sha256:").is_some_and(|hex| {
        hex.len() == 64 && hex.bytes().all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte))
    })
}

fn check_name(name: &str) -> Result<(), LibraryError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"./:_-@".contains(&byte);
    let reason = match name {
        "" => "it is empty",
        _ if name.len() > 255 => "it is longer than 255 characters",
        _ if !name.bytes().all(is_allowed) => "only letters, digits and ./:_-@ may stand in it",
        _ if !name.as_bytes()[0].is_ascii_alphanumeric() => "it must start with a letter or digit",
        _ if name.contains("..") || name.contains("//") => "it has an empty part",
        // Nodes request images by their digests, and would get this one in place of another.
        _ if is_digest(name) || is_digest(&format!("sha256:{name}")) => "it is a digest",
        _ => match ImageName::parse(name).map(drop) {
            Ok(()) => return Ok(()),
            Err(reason) => reason,
        },
    };
    Err(LibraryError::InvalidName { name: name.into(), reason })
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, stream};

    use super::*;

    type Chunk = Result<Bytes, String>;

    struct Library {
        images: ImageLibrary,
        dir: tempfile::TempDir,
    }

    impl Library {
        async fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            Self { images: ImageLibrary::open(dir.path(), Store::in_memory()).await, dir }
        }

        /// The library after a restart of the control plane.
        async fn reopened(self) -> Self {
            Self { images: ImageLibrary::open(self.dir.path(), self.images.store).await, dir: self.dir }
        }

        async fn import(&self, name: &str, text: &'static [u8]) -> Result<LibraryImage, LibraryError> {
            self.import_as(name, None, text).await
        }

        async fn import_as(
            &self,
            name: &str,
            id: Option<&str>,
            text: &'static [u8],
        ) -> Result<LibraryImage, LibraryError> {
            let chunks: Vec<Chunk> = text.chunks(3).map(|chunk| Ok(Bytes::from_static(chunk))).collect();
            self.images.import(name, id, stream::iter(chunks), Timestamp::UNIX_EPOCH).await
        }

        fn names(&self) -> Vec<String> {
            self.images.list().items.unwrap().into_iter().map(|image| image.name).collect()
        }

        fn count(&self, dir: &str) -> usize {
            std::fs::read_dir(self.dir.path().join(dir)).map_or(0, Iterator::count)
        }
    }

    #[tokio::test]
    async fn images_survive_a_restart() {
        let library = Library::new().await;
        let image = library.import("web:v1", b"\0asm one").await.unwrap();
        let library = library.reopened().await;
        assert_eq!(library.images.find("web:v1").as_ref(), Some(&image));
        assert_eq!(std::fs::read(library.images.blob(&image.digest).unwrap()).unwrap(), b"\0asm one");
    }

    #[tokio::test]
    async fn a_name_cannot_be_the_digest_of_another_image() {
        let library = Library::new().await;
        let digest = library.import("web", b"\0asm one").await.unwrap().digest;
        for name in [digest.as_str(), digest.trim_start_matches("sha256:")] {
            let error = library.import(name, b"\0asm other").await.unwrap_err();
            assert!(error.to_string().ends_with("it is a digest"), "{error}");
        }
    }

    #[tokio::test]
    async fn the_digest_in_a_name_must_be_that_of_the_image() {
        let library = Library::new().await;
        let digest = library.import("web", b"\0asm one").await.unwrap().digest;
        let name = format!("web@{digest}");
        let refused = library.import(&name, b"\0asm other").await;
        assert!(matches!(refused, Err(LibraryError::OtherDigest { .. })), "{refused:?}");
        assert_eq!((library.count("uploads"), library.count("blobs/sha256")), (0, 1));
        library.import(&name, b"\0asm one").await.unwrap();
    }

    #[tokio::test]
    async fn names_that_pods_cannot_use_are_refused() {
        let error = Library::new().await.import("Team/web", b"\0asm").await.unwrap_err();
        assert!(error.to_string().ends_with("must be lowercase"), "{error}");
    }

    #[tokio::test]
    async fn a_name_without_tag_means_latest() {
        let library = Library::new().await;
        library.import("web", b"\0asm").await.unwrap();
        let newer = library.import("web:latest", b"\0asm newer").await.unwrap();
        assert_eq!(library.images.find("web"), Some(newer));
        assert_eq!((library.names(), library.count("blobs/sha256")), (vec!["web:latest".to_owned()], 1));
        assert_eq!(library.images.find("web:v2"), None);
    }

    #[tokio::test]
    async fn container_images_are_listed_by_their_id_and_stored_as_archives() {
        let library = Library::new().await;
        let id = format!("sha256:{}", "1d".repeat(32));
        let image = library.import_as("nginx:1", Some(&id), b"an archive").await.unwrap();
        let archive = format!("sha256:{}", hex::encode(Sha256::digest(b"an archive")));
        assert_eq!((&image.digest, &image.archive), (&id, &Some(archive.clone())));
        let library = library.reopened().await;
        assert_eq!(library.images.find("docker.io/library/nginx:1"), Some(image));
        assert!(library.images.blob(&archive).is_some());
        library.import("nginx:1", b"\0asm").await.unwrap();
        assert!(library.images.blob(&archive).is_none());
        let refused = library.import_as("a", Some("sha256:12"), b"an archive").await;
        assert!(matches!(refused, Err(LibraryError::InvalidId(_))));
    }

    #[tokio::test]
    async fn image_content_is_deleted_with_its_last_name() {
        let library = Library::new().await;
        let digest = library.import("a", b"\0asm").await.unwrap().digest;
        library.import("host:5000/b", b"\0asm").await.unwrap();
        library.images.remove("a").await.unwrap();
        assert!(library.images.blob(&digest).is_some());
        library.import("host:5000/b", b"\0asm two").await.unwrap();
        assert!(library.images.blob(&digest).is_none());
        assert!(matches!(library.images.remove("a").await, Err(LibraryError::NotFound(_))));
        // A blob that a crash left without a name is removed at the next start.
        std::fs::write(library.images.blob_path(&digest), b"\0asm").unwrap();
        assert_eq!(library.reopened().await.count("blobs/sha256"), 1);
    }

    #[tokio::test]
    async fn image_content_stays_while_a_snapshot_is_made_of_it() {
        let library = Library::new().await;
        let digest = library.import("a", b"\0asm").await.unwrap().digest;
        let (_, frozen) = library.images.freeze().await;
        library.images.remove("a").await.unwrap();
        assert_eq!(frozen.files, [(library.images.blob_path(&digest), 4)]);
        assert!(library.images.blob(&digest).is_some());
        drop(frozen);
        assert_eq!(library.reopened().await.count("blobs/sha256"), 0);
    }

    #[tokio::test]
    async fn a_refused_or_interrupted_image_upload_leaves_no_files() {
        let library = Library::new().await;
        assert!(matches!(library.import("a", b"\x7fELF").await, Err(LibraryError::NotWasm)));
        assert!(matches!(library.import("a", b"").await, Err(LibraryError::NotWasm)));
        assert!(matches!(library.import("../a", b"\0asm").await, Err(LibraryError::InvalidName { .. })));
        let broken: [Chunk; 2] = [Ok(Bytes::from_static(b"\0asm")), Err("connection reset".into())];
        let imported = library.images.import("a", None, stream::iter(broken), Timestamp::UNIX_EPOCH).await;
        assert_eq!(imported.unwrap_err().to_string(), "the upload ended early: connection reset");
        assert!(library.names().is_empty());
        assert_eq!((library.count("uploads"), library.count("blobs/sha256")), (0, 0));
    }

    #[tokio::test]
    async fn listing_images_from_a_known_revision_waits_for_changes() {
        let library = Library::new().await;
        library.import("a", b"\0asm").await.unwrap();
        let known = Revision(library.images.list().revision);
        let unchanged = library.images.changes(known, Duration::ZERO).now_or_never();
        let unchanged = unchanged.expect("with a zero timeout, it does not wait for a timer").unwrap();
        assert_eq!(unchanged, Listing { revision: known.0, items: None });
        let (changes, imported) = tokio::join!(
            library.images.changes(known, Duration::from_mins(1)),
            library.import("b", b"\0asm b")
        );
        imported.unwrap();
        assert_eq!(changes.unwrap(), library.images.list());
        library.images.remove("a").await.unwrap();
        assert_eq!(library.images.changes(known, Duration::ZERO).await.unwrap().items.unwrap().len(), 1);
    }

    /// Writes `index.json` as earlier versions did.
    fn write_index(library: &Library, images: &[(&str, &str)]) -> String {
        let images = images.iter().enumerate().map(|(second, (name, text))| {
            let digest = format!("sha256:{}", hex::encode(Sha256::digest(text)));
            std::fs::create_dir_all(library.images.blobs_dir()).unwrap();
            std::fs::write(library.images.blob_path(&digest), text).unwrap();
            let created = Timestamp::from_second(second as i64).unwrap();
            LibraryImage { name: (*name).into(), digest, archive: None, size: text.len() as u64, created }
        });
        let text = serde_json::to_string_pretty(&images.collect::<Vec<_>>()).unwrap();
        std::fs::write(library.dir.path().join("index.json"), &text).unwrap();
        text
    }

    #[tokio::test]
    async fn the_image_index_of_earlier_versions_is_readable() {
        let library = Library::new().await;
        write_index(&library, &[("a:v1", "a"), ("b:latest", "b"), ("b", "newer")]);
        let library = library.reopened().await;
        assert_eq!(library.names(), ["a:v1", "b"]);
        assert_eq!(library.images.find("b").unwrap().size, 5);
        assert_eq!(library.count("blobs/sha256"), 2);
        library.images.remove("a:v1").await.unwrap();
        assert_eq!(library.reopened().await.names(), ["b"]);
    }

    #[tokio::test]
    async fn images_before_the_damaged_part_of_the_index_survive() {
        let library = Library::new().await;
        let text = write_index(&library, &[("a", "a"), ("b", "b"), ("c", "c")]);
        let cut = text.rfind("\"digest\"").unwrap();
        std::fs::write(library.dir.path().join("index.json"), &text[..cut]).unwrap();
        let library = library.reopened().await;
        assert_eq!(
            (library.names(), library.count("blobs/sha256")),
            (vec!["a".to_owned(), "b".to_owned()], 2)
        );
        std::fs::write(library.dir.path().join("index.json"), [0; 100]).unwrap();
        let library = library.reopened().await;
        assert_eq!(library.names(), ["a", "b"]);
        library.import("c", b"\0asm").await.unwrap();
    }

    #[tokio::test]
    async fn blob_paths_are_only_built_from_valid_digests() {
        let library = Library::new().await;
        assert_eq!(library.images.blob("sha256:../../index.json"), None);
        assert_eq!(library.images.blob("../index.json"), None);
    }
}
