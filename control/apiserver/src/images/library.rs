//! The images of the cluster, with this member's copies of their content.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use k8s_openapi::jiff::Timestamp;
use naru_files::durable::{self, Flush};
use naru_model::image_name::{self, ImageName};
use naru_store::{Change, MemberStatus, Op, Precondition, Revision, Scope, Snapshot, Store, StoreError};
use serde::Serialize;

use super::{
    entry::{IMAGES, Layer, LibraryImage, image, images, is_digest, key, named_blobs, put},
    error::LibraryError,
    layers::{self, Sections, UploadedLayers},
    namespaced::{self, UploadSlots},
    superseded,
    upload::{Upload, UploadLimits},
    verification::{BLOBS_DIR, Verifier},
};

/// How long a node waits for content that this member is still copying.
const COPY_TIMEOUT: Duration = Duration::from_mins(1);
const COPY_POLL: Duration = Duration::from_millis(50);
/// How long a request for a blob waits for its verification. A larger blob is sent meanwhile, and its client checks it.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(2);
/// The time from the start to the first verification of all blobs, and the interval after that.
const VERIFY_SCHEDULE: (Duration, Duration) = (Duration::from_mins(10), Duration::from_hours(24));
/// The free part of the disk, in percent, below which unused images are removed sooner. Nodes use the same.
const SHORT_PERCENT: u64 = 15;
/// Minimum and maximum time that an import waits for other members to replicate its blob.
const MAJORITY_TIMEOUT: (Duration, Duration) = (Duration::from_secs(10), Duration::from_mins(4));
/// The minimum expected replication speed, in bytes per second.
const COPY_SPEED: u64 = 10 << 20;

/// The images of the cluster at one revision of the store.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Listing {
    pub revision: u64,
    /// Sorted by name; `None` if nothing has changed since the revision that the client named.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub items: Option<Vec<LibraryImage>>,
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
    pub(super) store: Store,
    /// Held while a blob is moved into place and until a name points at it, so that removing another name
    /// cannot delete it.
    turn: tokio::sync::Mutex<()>,
    uploads: AtomicU64,
    lacks_space: AtomicBool,
    upload_slots: UploadSlots,
    /// A reference count: each [`FrozenImages`] holds a clone.
    frozen: Arc<()>,
    copies: Option<Arc<dyn ImageCopies>>,
    verifier: Verifier,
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
        let upload_slots = UploadSlots::default();
        let library = Self {
            dir: dir.to_owned(),
            store,
            turn,
            lacks_space: AtomicBool::new(false),
            uploads,
            upload_slots,
            frozen,
            copies: None,
            verifier: Verifier::default(),
        };
        let _ = std::fs::remove_dir_all(library.uploads_dir()); // Unfinished uploads of an earlier process.
        // A member that does not know the latest names must not remove anything.
        if library.store.read_index().await.is_ok() {
            library.remove_unnamed_blobs();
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
        let copying = async {
            for digest in image.blobs() {
                copies.reach_majority(&digest).await;
            }
        };
        tokio::time::timeout(timeout, copying).await.is_ok()
    }

    /// The name of an image with a blob that exists only on the member `leaving`.
    pub async fn only_at(&self, leaving: &str) -> Option<String> {
        let others = self.copies.as_ref()?.others();
        let (other_leaving, staying): (Vec<_>, Vec<_>) =
            others.into_iter().partition(|other| other.name == leaving);
        let is_listed = self.store.members().iter().any(|member| member.name == leaving);
        let is_this_one = is_listed && other_leaving.is_empty();
        // An error can be ignored: without a leader, no member is removed.
        let _ = self.store.read_index().await;
        let mut checked = BTreeSet::new();
        for image in self.list().items? {
            for digest in image.blobs() {
                if !checked.insert(digest.clone()) {
                    continue;
                }
                let is_here = self.blob(&digest).is_some();
                let is_at_risk = if is_this_one {
                    is_here
                } else {
                    !is_here && self.is_at_any(&other_leaving, &digest).await
                };
                if is_at_risk && !self.is_at_any(&staying, &digest).await {
                    return Some(image.name);
                }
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
        let lacks_blob =
            |image: &LibraryImage| image.blobs().iter().any(|digest| self.blob(digest).is_none());
        images(&view).filter(lacks_blob).map(|image| image.name).collect()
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
    /// archive with the container image of this id, else a WebAssembly file. The name says whether the image belongs
    /// to a namespace.
    pub async fn import<E: std::fmt::Display>(
        &self,
        name: &str,
        id: Option<&str>,
        body: impl Stream<Item = Result<Bytes, E>> + Unpin,
        now: Timestamp,
    ) -> Result<LibraryImage, LibraryError> {
        self.import_layered(name, id, &UploadedLayers::default(), body, now).await
    }

    /// As [`Self::import`], for an archive that lacks `layers`. Only an image of a namespace can have any.
    ///
    /// # Errors
    /// [`LibraryError::UnknownLayer`] if a kept layer is among the [`Self::missing_layers`].
    pub async fn import_layered<E: std::fmt::Display>(
        &self,
        name: &str,
        id: Option<&str>,
        layers: &UploadedLayers,
        body: impl Stream<Item = Result<Bytes, E>> + Unpin,
        now: Timestamp,
    ) -> Result<LibraryImage, LibraryError> {
        check_name(name)?;
        if let Some(id) = id.filter(|id| !is_digest(id)) {
            return Err(LibraryError::InvalidId(id.into()));
        }
        let namespace = namespaced::owner(name)?;
        let (limits, _slot) = match namespace {
            Some(namespace) => {
                namespaced::uid(&self.latest().await?, namespace)?;
                (UploadLimits::NAMESPACED, Some(self.upload_slots.take(namespace).await))
            }
            None if id.is_some() => (UploadLimits::ARCHIVE, None),
            None => (UploadLimits::WASM, None),
        };
        let all_layers = [layers.kept.as_slice(), layers.sent.as_slice()].concat();
        let layer_bytes = layers::checked_size(&all_layers)?;
        if !all_layers.is_empty() {
            // The namespace's limit also bounds the temporary files.
            self.missing_layers(name, &all_layers, now).await?;
        }
        let (mut body, mut uploads) = (Sections::new(body), Vec::new());
        for layer in &layers.sent {
            let upload = self.receive(body.section(layer.size), limits.with_max_bytes(layer.size)).await?;
            if upload.digest != layer.digest || upload.size != layer.size {
                return Err(LibraryError::InvalidLayers(format!(
                    "the content of {} is another",
                    layer.digest
                )));
            }
            uploads.push(upload);
        }
        let upload = self.receive(body.section(u64::MAX), limits).await?;
        if id.is_none() && !upload.is_wasm {
            return Err(LibraryError::NotWasm);
        }
        let digest = id.unwrap_or(&upload.digest).to_owned();
        if !image_name::fits_digest(name, &digest) {
            return Err(LibraryError::OtherDigest { name: name.into(), digest });
        }
        let image = LibraryImage {
            name: name.into(),
            digest,
            archive: id.map(|_| upload.digest.clone()),
            layers: all_layers,
            size: upload.size + layer_bytes,
            created: now,
            namespace_uid: None,
            is_superseded: false,
        };
        uploads.push(upload);
        self.add(image, uploads, &layers.kept).await
    }

    /// Those of `layers` that an upload of the image `name` has to send. Other namespaces have no effect on the result.
    ///
    /// # Errors
    /// [`LibraryError::NamespaceFull`] if the layers alone would exceed the namespace's limit.
    pub async fn missing_layers(
        &self,
        name: &str,
        layers: &[Layer],
        now: Timestamp,
    ) -> Result<Vec<Layer>, LibraryError> {
        let Some(namespace) = namespaced::owner(name)? else {
            return Err(LibraryError::InvalidLayers("only an image of a namespace has any".into()));
        };
        let planned = LibraryImage {
            name: name.into(),
            digest: String::new(),
            archive: None,
            layers: layers.to_vec(),
            size: layers::checked_size(layers)?,
            created: now,
            namespace_uid: None,
            is_superseded: false,
        };
        let view = self.latest().await?;
        namespaced::evictions(&view, namespace, &planned)?;
        self.missing_in(&view, namespace, layers)
    }

    /// The digest of the archive of the image `name` of `namespace`, or else that of its separate `layer`.
    ///
    /// # Errors
    /// [`LibraryError::NotFound`] also for a plain WebAssembly file, and for an image of an earlier namespace of this name.
    pub async fn namespaced_blob(
        &self,
        namespace: &str,
        name: &str,
        layer: Option<&str>,
    ) -> Result<String, LibraryError> {
        let uid = Some(namespaced::uid(&self.latest().await?, namespace)?);
        let blob = self.find(name).filter(|image| image.namespace_uid == uid).and_then(|image| match layer {
            Some(layer) => image.layers.into_iter().map(|own| own.digest).find(|own| own == layer),
            None => image.archive,
        });
        blob.ok_or_else(|| LibraryError::NotFound(name.into()))
    }

    /// A layer whose blob this member lacks counts as missing: that may have been the only copy.
    fn missing_in(
        &self,
        view: &Snapshot,
        namespace: &str,
        layers: &[Layer],
    ) -> Result<Vec<Layer>, LibraryError> {
        let own = namespaced::layers(view, namespace)?;
        let is_missing = |layer: &&Layer| !own.contains(*layer) || self.blob(&layer.digest).is_none();
        Ok(layers.iter().filter(is_missing).cloned().collect())
    }

    /// Moves the received blobs into place, and writes the image's entry.
    async fn add(
        &self,
        mut image: LibraryImage,
        uploads: Vec<Upload>,
        kept: &[Layer],
    ) -> Result<LibraryImage, LibraryError> {
        let _turn = self.turn.lock().await;
        let (view, mut replaced) = (self.latest().await?, Vec::new());
        if let Some(namespace) = image_name::namespace(&image.name) {
            image.namespace_uid = Some(namespaced::uid(&view, namespace)?);
            if let Some(layer) = self.missing_in(&view, namespace, kept)?.pop() {
                return Err(LibraryError::UnknownLayer(layer.digest));
            }
            let evicted = namespaced::evictions(&view, namespace, &image)?;
            self.remove_unchanged(&evicted).await?;
            // Their blobs stay until the new entry exists, since it may list some of them.
            replaced.extend(evicted.iter().flat_map(|(image, _)| image.blobs()));
        }
        for upload in uploads {
            self.store_blob(upload)?;
        }
        replaced.extend(self.find(&image.name).iter().flat_map(LibraryImage::blobs));
        let mut writes = vec![put(&image)];
        writes.extend(superseded::replaced_by(&view, &image).as_ref().map(put));
        if let Err(error) = self.store.transact(writes).await {
            if !matches!(error, StoreError::OutcomeUnknown) {
                self.remove_unless_named(&image.blobs());
            }
            return Err(error.into());
        }
        self.remove_unless_named(&replaced);
        Ok(image)
    }

    /// Removes an image name, and those of its blobs that no other name or version of an Application refers to.
    pub async fn remove(&self, name: &str) -> Result<(), LibraryError> {
        let _turn = self.turn.lock().await;
        let image = self.find(name).ok_or_else(|| LibraryError::NotFound(name.into()))?;
        let remove = Op { key: key(name), precondition: Precondition::Any, change: Change::Delete };
        let mut writes = vec![remove];
        writes.extend(superseded::untagged(&self.latest().await?, image.clone()).as_ref().map(put));
        self.store.transact(writes).await?;
        self.remove_unless_named(&image.blobs());
        Ok(())
    }

    /// Deletes damaged blobs, and waits for copies of the missing ones that other members have.
    pub async fn repair(&self) {
        self.verify_all().await;
        if self.store.members().len() > 1 {
            let _ = self.store.read_index().await;
            let others = self.copies.as_ref().map(|copies| copies.others()).unwrap_or_default();
            for digest in self.missing() {
                if self.is_at_any(&others, &digest).await {
                    self.blob_when_copied(&digest).await;
                }
            }
        }
    }

    /// Takes a snapshot of the store, and pins the blobs of all images in it. Missing ones are left out.
    pub async fn freeze(&self) -> (Snapshot, FrozenImages) {
        // The lock keeps images from being removed between taking the snapshot and freezing the files.
        let _turn = self.turn.lock().await;
        let view = self.store.snapshot();
        let blobs = named_blobs(&view);
        let with_size = |path: PathBuf| match path.metadata() {
            Ok(metadata) => Some((path, metadata.len())),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "an image is missing in the snapshot");
                None
            }
        };
        let files = blobs.iter().map(|digest| self.blob_path(digest)).filter_map(with_size).collect();
        let frozen = FrozenImages { files, _frozen: self.frozen.clone() };
        (view, frozen)
    }

    /// The path of the blob `digest`, if this member has it.
    pub fn blob(&self, digest: &str) -> Option<PathBuf> {
        let path = self.blob_path(digest);
        (is_digest(digest) && path.exists()).then_some(path)
    }

    /// Deletes the blob `digest` if it is damaged, so that it is copied again. To be called before it is sent.
    pub async fn verify(&self, digest: &str) {
        if let Some(path) = self.blob(digest) {
            let _ = tokio::time::timeout(VERIFY_TIMEOUT, self.verifier.verify(path)).await;
        }
    }

    /// Verifies all blobs regularly, so that damage is repaired while other copies are sound. Never returns.
    pub async fn keep_verified(self: Arc<Self>) {
        let (mut delay, interval) = VERIFY_SCHEDULE;
        loop {
            tokio::time::sleep(std::mem::replace(&mut delay, interval)).await;
            self.verify_all().await;
        }
    }

    async fn verify_all(&self) {
        let blobs: Vec<_> =
            named_blobs(&self.store.snapshot()).iter().filter_map(|digest| self.blob(digest)).collect();
        for path in blobs {
            self.verifier.verify(path).await;
        }
    }

    /// Whether this member's disk is almost full.
    pub(super) fn is_short_of_space(&self) -> bool {
        rustix::fs::statvfs(&self.dir).is_ok_and(|disk| disk.f_bavail < disk.f_blocks / 100 * SHORT_PERCENT)
    }

    /// The digests of the blobs that this member lacks.
    pub fn missing(&self) -> BTreeSet<String> {
        let view = self.store.snapshot();
        named_blobs(&view).into_iter().filter(|blob| self.blob(blob).is_none()).collect()
    }

    /// Waits for a change of the images, the loss of a damaged blob, or `timeout`.
    pub async fn changed(&self, since: Revision, timeout: Duration) {
        if let Ok(mut changes) = self.store.watch(Scope::all(IMAGES), since) {
            tokio::select! {
                _ = tokio::time::timeout(timeout, changes.next()) => (),
                () = self.verifier.deleted() => (),
            }
        }
    }

    /// As [`ImageLibrary::blob`], but waits while this member copies the content from another one.
    pub async fn blob_when_copied(&self, digest: &str) -> Option<PathBuf> {
        let deadline = Instant::now() + COPY_TIMEOUT;
        loop {
            let found = self.blob(digest);
            if self.store.members().len() <= 1
                || found.is_some()
                || self.lacks_space()
                || Instant::now() > deadline
                || !self.missing().contains(digest)
            {
                return found;
            }
            tokio::time::sleep(COPY_POLL).await;
        }
    }

    /// Deletes blobs without a name, such as those whose names were removed through another member.
    pub async fn tidy(&self) {
        let _turn = self.turn.lock().await;
        if self.store.read_index().await.is_ok() {
            self.remove_unnamed_blobs();
        }
    }

    /// Whether the latest [`Self::copy`] has failed because the disk is full.
    pub fn lacks_space(&self) -> bool {
        self.lacks_space.load(Ordering::Relaxed)
    }

    /// Stores a blob replicated from another member.
    pub async fn copy<E: std::fmt::Display>(
        &self,
        digest: &str,
        body: impl Stream<Item = Result<Bytes, E>> + Unpin,
    ) -> Result<(), LibraryError> {
        let upload = self.receive(body, UploadLimits::ARCHIVE).await;
        self.lacks_space.store(upload.as_ref().is_err_and(LibraryError::is_disk_full), Ordering::Relaxed);
        let upload = upload?;
        if upload.digest != digest {
            return Err(LibraryError::Interrupted("it is not what was requested".into()));
        }
        let _turn = self.turn.lock().await;
        self.store_blob(upload)
    }

    pub(super) async fn latest(&self) -> Result<Snapshot, LibraryError> {
        self.store.read_index().await?;
        Ok(self.store.snapshot())
    }

    /// As [`Self::remove_unchanged`], with the blobs, when no import is in its last step.
    pub(super) async fn collect(&self, images: Vec<(LibraryImage, Revision)>) -> Result<(), LibraryError> {
        let _turn = self.turn.lock().await;
        if !images.is_empty() {
            self.remove_unchanged(&images).await?;
            self.remove_unnamed_blobs();
        }
        Ok(())
    }

    /// Removes the entries of images, except those that were imported again after the given revision. Call it with
    /// `turn` held.
    async fn remove_unchanged(&self, images: &[(LibraryImage, Revision)]) -> Result<(), LibraryError> {
        let remove = |(image, revision): &(LibraryImage, Revision)| {
            let op = Op {
                key: key(&image.name),
                precondition: Precondition::At(*revision),
                change: Change::Delete,
            };
            self.store.transact(vec![op])
        };
        for outcome in futures::future::join_all(images.iter().map(remove)).await {
            match outcome {
                Ok(_) | Err(StoreError::Precondition { .. }) => (),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn find(&self, name: &str) -> Option<LibraryImage> {
        let entry = self.store.snapshot().get(&key(name))?;
        image(&entry)
    }

    fn uploads_dir(&self) -> PathBuf {
        self.dir.join("uploads")
    }

    fn blobs_dir(&self) -> PathBuf {
        self.dir.join(BLOBS_DIR)
    }

    fn blob_path(&self, digest: &str) -> PathBuf {
        self.dir.join("blobs").join(digest.replacen(':', "/", 1))
    }

    async fn receive<E: std::fmt::Display>(
        &self,
        body: impl Stream<Item = Result<Bytes, E>> + Unpin,
        limits: UploadLimits,
    ) -> Result<Upload, LibraryError> {
        for dir in [self.blobs_dir(), self.uploads_dir()] {
            let made = durable::create_dirs(&dir, 0o777);
            made.map_err(|source| LibraryError::Io { path: dir, source })?;
        }
        let path = self.uploads_dir().join(self.uploads.fetch_add(1, Ordering::Relaxed).to_string());
        Upload::receive(path, body, limits).await
    }

    /// Moves an upload to the path of its digest and syncs the directory: a name in the store must not outlive its
    /// content in a power failure.
    fn store_blob(&self, upload: Upload) -> Result<(), LibraryError> {
        let path = self.blob_path(&upload.digest);
        let stored = durable::rename(&upload.path, &path, Flush::ToDisk);
        stored.map_err(|source| LibraryError::Io { path, source })
    }

    /// Whether a snapshot is being made. The files that it needs stay until the next [`ImageLibrary::tidy`].
    fn is_frozen(&self) -> bool {
        Arc::strong_count(&self.frozen) > 1
    }

    /// Removes those of these blobs that no image needs.
    fn remove_unless_named(&self, digests: &[String]) {
        if digests.is_empty() || self.is_frozen() {
            return;
        }
        let named = named_blobs(&self.store.snapshot());
        for digest in digests.iter().filter(|digest| !named.contains(*digest)) {
            let _ = std::fs::remove_file(self.blob_path(digest)); // Retried by `tidy`.
        }
    }

    /// Removes all blobs without a name, also those of an import or a removal that was cut off.
    fn remove_unnamed_blobs(&self) {
        if self.is_frozen() {
            return;
        }
        let named: BTreeSet<_> =
            named_blobs(&self.store.snapshot()).iter().map(|digest| self.blob_path(digest)).collect();
        for blob in std::fs::read_dir(self.blobs_dir()).into_iter().flatten().flatten() {
            if !named.contains(&blob.path()) {
                let _ = std::fs::remove_file(blob.path());
            }
        }
    }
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
#[path = "library_tests.rs"]
mod tests;
