//! The node's image store: content by digest, and the names that refer to it.
//!
//! Invariants: content is complete and matches its digest when it is added. After a crash, an image is either
//! listed with all of its content or not at all. Content that no image and no [`Lease`] needs is removed. Not
//! here: talking to registries ([`crate::registry`]), and compiled modules (the shim's cache).

mod quota; // The disk space of tenants.
mod removal; // Deletes what no image needs.
mod verification; // Finds damaged content.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    fs::{self, File},
    io::Read,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use naru_files::durable;
use parking_lot::{Mutex, MutexGuard};
use quota::TenantQuota;
use removal::{delete, remove_nameless, remove_oldest, remove_orphans, remove_partials, save_or_remove};

use crate::{
    Image, PendingFile, Progress, PullAuth, PullError, Reach, Settings, archive,
    image_files::extracted_digests,
    manifest::{Descriptor, Layer},
    pending_file::VerifiedFile,
    pull, push,
    record::{Record, StoreDirs},
    reference::{candidates, digest_of, is_same_repository, parse},
    settings::Limits,
    unpack,
};

/// A directory of images. Clones share it, also between threads.
#[derive(Clone)]
pub struct ImageStore {
    shared: Arc<ImageStoreInner>,
    /// See [`Self::for_tenant`].
    quota: Option<Arc<TenantQuota>>,
}

struct ImageStoreInner {
    dirs: Arc<StoreDirs>,
    settings: Settings,
    /// Locked while the index on disk changes, and never across `.await`.
    index: Mutex<Index>,
    /// One lock per image or blob that is being pulled, so that simultaneous pulls download it once.
    downloads: Turns<tokio::sync::Mutex<()>>,
    /// One lock per tenant that is adding an image.
    tenants: Turns<tokio::sync::Mutex<()>>,
    /// One lock per layer that is being unpacked.
    unpacking: Turns<Mutex<()>>,
    /// The cached result of probing whether layers can be unpacked here: the reason if they can't.
    cannot_unpack_reason: OnceLock<Option<String>>,
}

#[derive(Default)]
struct Index {
    records: BTreeMap<String, Record>,
    names: HashMap<String, String>,
    sequence: u64,
    /// The images whose content was verified since this process started.
    verified: HashSet<String>,
    /// Images that lack content, and stay only because they are leased. They are not found, and share nothing.
    damaged: HashSet<String>,
    /// The number of images removed since this process started.
    removals: u64,
    /// How many leases there are for an image, a file or an unpacked layer.
    leased: HashMap<String, usize>,
    /// The last use of each image that was added or used since this process started.
    used: HashMap<String, Use>,
    /// Removed layers. They are deleted when the index is unlocked again, because that takes long.
    trash: Vec<PathBuf>,
}

struct Use {
    /// The order of this use, on the same scale as [`Index::sequence`].
    order: u64,
    at: Instant,
}

/// Keeps an image's content on disk, even if the image loses its names or is removed. Running containers and pulls each
/// hold one. Leases are lost when the process exits: take new ones for containers that outlived it.
pub struct Lease {
    shared: Arc<ImageStoreInner>,
    digests: Vec<String>,
}

impl ImageStore {
    /// Opens the store in the directory `dir` and removes what a crash left half done. Registries are configured in
    /// `certs.d` in that directory or in `/etc/naru`.
    pub fn open(dir: &Path) -> Result<Self, PullError> {
        Self::open_with_limits(dir, Limits::default())
    }

    /// Like [`Self::open`], with other limits than the default ones.
    pub fn open_with_limits(dir: &Path, limits: Limits) -> Result<Self, PullError> {
        let registries = vec![dir.join("certs.d"), PathBuf::from("/etc/naru/certs.d")];
        Self::open_with(dir, Settings { registries, limits, ..Settings::default() })
    }

    pub fn open_with(dir: &Path, settings: Settings) -> Result<Self, PullError> {
        let dirs = StoreDirs::prepare(dir)?;
        let mut index = Index::default();
        let losers: Vec<_> =
            Record::read_all(&dirs)?.into_iter().flat_map(|record| index.insert(record)).collect();
        for digest in losers {
            save_or_remove(&dirs, &mut index, &digest)?;
        }
        remove_orphans(&dirs, &mut index)?;
        delete(std::mem::take(&mut index.trash));
        let shared = ImageStoreInner {
            dirs: Arc::new(dirs),
            settings,
            index: Mutex::new(index),
            downloads: Turns::default(),
            tenants: Turns::default(),
            unpacking: Turns::default(),
            cannot_unpack_reason: OnceLock::new(),
        };
        Ok(Self { shared: Arc::new(shared), quota: None })
    }

    /// Finds an image by a name, as users write it, or by its digest.
    pub fn get(&self, reference: &str) -> Option<Image> {
        let index = self.index();
        Some(index.find(reference)?.image(&self.shared.dirs))
    }

    /// All images, sorted by digest. An image without names is one that a container still uses.
    pub fn list(&self) -> Vec<Image> {
        self.index().records.values().map(|record| record.image(&self.shared.dirs)).collect()
    }

    /// Pulls an image and verifies its digests. Content that is already stored is not downloaded again. From an index,
    /// the image for wasm is chosen, or else the one for this host.
    pub async fn pull(&self, reference: &str, auth: PullAuth) -> Result<Image, PullError> {
        self.pull_with(reference, auth, Reach::Anywhere, &Progress::default()).await
    }

    /// As [`Self::pull`], but connects only to addresses within `reach`, and reports its progress.
    pub async fn pull_with(
        &self,
        reference: &str,
        auth: PullAuth,
        reach: Reach,
        progress: &Progress,
    ) -> Result<Image, PullError> {
        let turn = self.shared.downloads.of(reference);
        let _turn = turn.lock().await;
        pull::pull(self, reference, auth, progress, pull::Extent::Whole, reach).await
    }

    /// An image in a registry, as its config describes it. Downloads no layer, and adds no image.
    pub async fn describe(&self, reference: &str, auth: PullAuth) -> Result<Image, PullError> {
        pull::pull(self, reference, auth, &Progress::default(), pull::Extent::Config, Reach::Anywhere).await
    }

    /// Uploads the image `reference` under the name `to` and returns the digest that it has there.
    pub async fn push(
        &self,
        reference: &str,
        to: &str,
        auth: PullAuth,
        progress: &Progress,
    ) -> Result<String, PullError> {
        push::push(self, reference, to, auth, progress).await
    }

    /// Adds the Wasm file at `file` under `name`, and checks it against `digest` if that is given. Atomic.
    pub fn import(&self, name: &str, file: &Path, digest: Option<&str>) -> Result<Image, PullError> {
        let mut pending = self.receive()?;
        copy(&mut File::open(file)?, |bytes| pending.write(bytes))?;
        pending.finish(name, digest)
    }

    /// Adds the images of an OCI layout (a directory or an archive) or of an archive that `docker save` wrote. They get
    /// the names that the archive gives them; `name` replaces that of a single image.
    pub fn import_archive(&self, path: &Path, name: Option<&str>) -> Result<Vec<Image>, PullError> {
        let name = name.map(|name| Ok::<_, PullError>(parse(name)?.whole())).transpose()?;
        archive::import(self, path, name.as_deref(), &[])
    }

    /// Exports an image as an archive for other container tools: an OCI layout, plus the metadata that `docker load`
    /// needs.
    pub fn save(&self, reference: &str, to: impl std::io::Write) -> Result<(), PullError> {
        archive::save(self, reference, to)
    }

    /// Begins to receive a Wasm file, or an archive with one image, in chunks.
    pub fn receive(&self) -> Result<PendingFile, PullError> {
        Ok(PendingFile::new(self.clone(), Arc::clone(&self.shared.dirs))?)
    }

    /// Why Linux images can't be unpacked here; `None` where they can. They can be pulled, saved and pushed
    /// all the same.
    pub fn cannot_unpack_reason(&self) -> Option<&str> {
        let probe = || {
            if self.settings().keeps_layers_packed {
                return Some("this store keeps layers packed".to_owned());
            }
            unpack::probe(&self.shared.dirs.temporary()).err()
        };
        self.shared.cannot_unpack_reason.get_or_init(probe).as_deref()
    }

    /// Makes sure that all layer directories of a Linux image exist, and remain while the lease is held. Blocks; quick
    /// after a pull, which unpacks layers while it downloads others.
    pub fn unpack(&self, image: &Image) -> Result<Lease, PullError> {
        let lease = self.lease(image);
        let record = self.index().records.get(&image.digest).cloned();
        let record = record.ok_or_else(|| PullError::NotFound(image.digest.clone()))?;
        for layer in record.linux.iter().flat_map(|linux| &linux.layers) {
            self.unpack_layer(image.names.first().unwrap_or(&image.digest), layer)?;
        }
        Ok(lease)
    }

    /// Protects an image's content from removal, for example for a container that outlived the process that started it.
    pub fn lease(&self, image: &Image) -> Lease {
        self.index().touch(&image.digest);
        self.lease_all(vec![image.digest.clone()])
    }

    /// Removes a name, and the image too if that was its last name. Given a digest, removes the image with all its
    /// names. Leased content stays until the lease is released.
    pub fn remove(&self, reference: &str) -> Result<(), PullError> {
        let (digest, left) = {
            let index = self.index();
            let record = index.find(reference).ok_or_else(|| PullError::NotFound(reference.to_owned()))?;
            let candidates = candidates(reference);
            let left: Vec<_> = match candidates.iter().find(|name| record.names.contains(name)) {
                Some(name) => record.names.iter().filter(|other| *other != name).cloned().collect(),
                None => Vec::new(),
            };
            (record.digest.clone(), left)
        };
        if left.is_empty() { self.forget(&digest) } else { self.rename(&digest, left) }
    }

    /// Removes unused images, least recently used first, until the disk has `until_free_bytes` free. Returns the
    /// removed images. Keeps images that are leased, listed in `in_use`, or were added or used within `least_age`.
    /// Tenants' images go first, and after a few seconds.
    pub fn remove_unused<'a>(
        &self,
        in_use: impl IntoIterator<Item = &'a str>,
        until_free_bytes: u64,
        least_age: Duration,
    ) -> Result<Vec<Image>, PullError> {
        let mut kept = HashSet::new();
        self.change(|index, dirs| {
            for reference in in_use {
                if let Some(digest) = index.find(reference).map(|record| record.digest.clone()) {
                    index.touch(&digest);
                    kept.insert(digest);
                }
            }
            remove_nameless(dirs, index, &kept)?;
            remove_orphans(dirs, index)
        })?;
        if self.free_bytes()? < until_free_bytes {
            self.change(remove_partials)?;
        }
        let mut removed = Vec::new();
        while self.free_bytes()? < until_free_bytes {
            match self.change(|index, dirs| remove_oldest(index, dirs, &kept, least_age))? {
                Some(image) => removed.push(image),
                None => break,
            }
        }
        Ok(removed)
    }

    /// The number of images removed since the store was opened.
    pub fn removals(&self) -> u64 {
        self.index().removals
    }

    /// The digests of all files of Wasm images, each with whether one of its images is leased. Blocks.
    pub fn wasm_files(&self) -> HashMap<String, bool> {
        let (mut files, mut images) = (HashMap::new(), Vec::new());
        let mut add =
            |digest: &str, is_leased: bool| *files.entry(digest.to_owned()).or_default() |= is_leased;
        let index = self.index();
        for record in index.records.values().filter(|record| record.linux.is_none()) {
            let is_leased = index.leased.contains_key(&record.digest);
            record.content().for_each(|(digest, _)| add(digest, is_leased));
            images.push((self.shared.dirs.files(&record.digest), is_leased));
        }
        drop(index);
        for (dir, is_leased) in images {
            extracted_digests(&dir).for_each(|digest| add(&digest, is_leased));
        }
        files
    }

    pub(crate) fn settings(&self) -> &Settings {
        self.quota.as_ref().map_or(&self.shared.settings, |quota| &quota.settings)
    }

    pub(crate) fn dirs(&self) -> &Arc<StoreDirs> {
        &self.shared.dirs
    }

    /// The size in bytes of a file that belongs to some image.
    pub(crate) fn content_size(&self, digest: &str) -> Option<u64> {
        let index = self.index();
        let mut content = index.sound_records().flat_map(Record::content);
        content.find(|(has, _)| *has == digest).map(|(_, size)| size)
    }

    /// As [`Self::content_size`], but only for files that a pull of `reference` may use: those of public images, and those of
    /// its own repository. To get others, its registry must serve them: knowing a digest is not enough.
    pub(crate) fn shared_content_size(&self, digest: &str, reference: &str) -> Option<u64> {
        let is_shared = |record: &&Record| {
            let mut names = record.names.iter().chain(&record.repo_digests);
            names.any(|name| {
                naru_image_name::namespace(name).is_none()
                    && (record.is_public || is_same_repository(name, reference))
            })
        };
        let size_in =
            |record: &Record| record.content().find(|(has, _)| *has == digest).map(|(_, size)| size);
        let index = self.index();
        index.sound_records().filter(|record| size_in(record).is_some()).find(is_shared).and_then(size_in)
    }

    /// The digests of the images that have one of these layers, the newest first.
    pub(crate) fn images_with_any(&self, layers: &[&Descriptor]) -> Vec<String> {
        let wanted: HashSet<_> = layers.iter().map(|layer| layer.digest.as_str()).collect();
        let index = self.index();
        let has_any = |record: &&Record| record.content().any(|(digest, _)| wanted.contains(digest));
        let mut records: Vec<_> = index.sound_records().filter(has_any).collect();
        records.sort_by_key(|record| std::cmp::Reverse(record.sequence));
        records.into_iter().map(|record| record.digest.clone()).collect()
    }

    /// As [`Self::content_size`], but only for the files of this namespace's images.
    pub(crate) fn namespace_content_size(&self, digest: &str, namespace: &str) -> Option<u64> {
        let is_own = |record: &&Record| {
            record.names.iter().any(|name| naru_image_name::namespace(name) == Some(namespace))
        };
        let index = self.index();
        let mut content = index.sound_records().filter(is_own).flat_map(Record::content);
        content.find(|(has, _)| *has == digest).map(|(_, size)| size)
    }

    /// Removes the leftovers of failed pulls.
    pub(crate) fn remove_unfinished(&self) -> Result<(), PullError> {
        self.change(|index, dirs| remove_partials(index, dirs).and_then(|()| remove_orphans(dirs, index)))
    }

    pub(crate) fn record(&self, reference: &str) -> Result<Record, PullError> {
        let index = self.index();
        index.find(reference).cloned().ok_or_else(|| PullError::NotFound(reference.to_owned()))
    }

    /// The lock for writing a download's file.
    pub(crate) fn download_turn(&self, file: &Path) -> Arc<tokio::sync::Mutex<()>> {
        self.shared.downloads.of(&file.to_string_lossy())
    }

    /// Creates `dir` atomically with `fill`, unless it exists.
    pub(crate) fn make_dir_once(
        &self,
        dir: &Path,
        fill: impl FnOnce(&Path) -> std::io::Result<()>,
    ) -> std::io::Result<()> {
        let turn = self.shared.unpacking.of(&dir.to_string_lossy());
        let _turn = turn.lock();
        if dir.exists() {
            return Ok(());
        }
        let temporary = self.shared.dirs.temporary();
        let make = || {
            fs::create_dir(&temporary)?;
            fill(&temporary)?;
            rustix::fs::syncfs(File::open(&temporary)?)?;
            fs::rename(&temporary, dir)
        };
        make().inspect_err(|_| delete(vec![temporary.clone()]))
    }

    /// Keeps files and unpacked layers from being removed before the image that needs them is listed.
    pub(crate) fn lease_all(&self, digests: Vec<String>) -> Lease {
        let mut index = self.index();
        for digest in &digests {
            *index.leased.entry(digest.clone()).or_default() += 1;
        }
        Lease { shared: Arc::clone(&self.shared), digests }
    }

    /// Unpacks a layer, unless that was done before. `image` is for messages.
    pub(crate) fn unpack_layer(&self, image: &str, layer: &Layer) -> Result<(), PullError> {
        let dirs = &self.shared.dirs;
        let dir = dirs.layer(&layer.diff_id);
        let turn = self.shared.unpacking.of(&layer.diff_id);
        let _turn = turn.lock();
        if dir.exists() {
            return self.check_layer(image, layer);
        }
        if let Some(reason) = self.cannot_unpack_reason() {
            return Err(PullError::Unsupported { image: image.to_owned(), reason: reason.to_owned() });
        }
        let temporary = dirs.temporary();
        let unpacked = dirs
            .open(&layer.digest)
            .and_then(|file| unpack::unpack(file, &temporary, &layer.diff_id, &self.settings().limits))
            .and_then(|()| fs::rename(&temporary, &dir))
            .and_then(|()| durable::flush_dir(&dirs.layers));
        unpacked.map_err(|error| {
            delete(vec![temporary]);
            unpack::describe(image, &layer.digest, error)
        })
    }

    /// Checks that the layer's blob has the content that its diff ID names. Otherwise an image could name another's layer.
    fn check_layer(&self, image: &str, layer: &Layer) -> Result<(), PullError> {
        let is_same = |known: &Layer| known.digest == layer.digest && known.diff_id == layer.diff_id;
        if self
            .index()
            .records
            .values()
            .flat_map(|record| &record.linux)
            .any(|linux| linux.layers.iter().any(is_same))
        {
            return Ok(());
        }
        let file = self.shared.dirs.open(&layer.digest);
        file.and_then(|file| unpack::check(file, &layer.diff_id, &self.settings().limits))
            .map_err(|error| unpack::describe(image, &layer.digest, error))
    }

    /// Adds an image to the index, taking over its names from any other images. Its blobs come from `content` or from
    /// finished downloads, or are already stored.
    pub(crate) fn file(&self, mut record: Record, content: Option<VerifiedFile>) -> Result<Image, PullError> {
        self.admit(&record)?;
        record.tenants.extend(self.tenant().map(str::to_owned));
        self.change(|index, dirs| {
            content.map_or(Ok(()), VerifiedFile::move_into_store)?;
            for (digest, _) in record.content() {
                let blob = dirs.blob(digest);
                if blob.exists() {
                    _ = fs::remove_file(dirs.partial(digest)); // Two registries may have sent the blob.
                } else {
                    fs::rename(dirs.partial(digest), blob)?;
                }
            }
            durable::flush_dir(&dirs.blobs)?;
            if let Some(known) = index.records.get(&record.digest) {
                merge(&mut record.names, &known.names);
                merge(&mut record.repo_digests, &known.repo_digests);
                record.is_public |= known.is_public;
                record.code.clone_from(&known.code);
                // An image that the cluster's own pods need is not removed for a tenant's quota.
                if known.tenants.is_empty() || record.tenants.is_empty() {
                    record.tenants.clear();
                } else {
                    record.tenants.extend(known.tenants.iter().cloned());
                }
            }
            index.sequence += 1;
            record.sequence = index.sequence;
            record.write(dirs)?;
            let image = record.image(dirs);
            index.touch(&image.digest);
            index.damaged.remove(&image.digest);
            for digest in index.insert(record) {
                save_or_remove(dirs, index, &digest)?;
            }
            Ok(image)
        })
    }

    fn rename(&self, digest: &str, names: Vec<String>) -> Result<(), PullError> {
        self.change(|index, dirs| {
            index.set_names(digest, names);
            save_or_remove(dirs, index, digest)
        })
    }

    fn forget(&self, digest: &str) -> Result<(), PullError> {
        self.rename(digest, Vec::new())
    }

    fn free_bytes(&self) -> std::io::Result<u64> {
        free_bytes(&self.shared.dirs.blobs)
    }

    /// Changes the index, and deletes removed layers after it is unlocked.
    fn change<T>(
        &self,
        change: impl FnOnce(&mut Index, &StoreDirs) -> Result<T, PullError>,
    ) -> Result<T, PullError> {
        let mut index = self.index();
        let result = change(&mut index, &self.shared.dirs);
        let trash = std::mem::take(&mut index.trash);
        drop(index);
        delete(trash);
        result
    }

    fn index(&self) -> MutexGuard<'_, Index> {
        self.shared.index.lock()
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut index = self.shared.index.lock();
        for digest in &self.digests {
            match index.leased.get_mut(digest) {
                Some(count) if *count > 1 => *count -= 1,
                _ => _ = index.leased.remove(digest),
            }
            // An image that lost its names meanwhile is removed now.
            if !index.leased.contains_key(digest)
                && index.records.get(digest).is_some_and(|record| record.names.is_empty())
                && let Err(error) = save_or_remove(&self.shared.dirs, &mut index, digest)
            {
                tracing::warn!(image = digest, %error, "cannot remove an image that nobody uses");
            }
        }
        let trash = std::mem::take(&mut index.trash);
        if !trash.is_empty() {
            // Leases are dropped where nothing may block. Whatever this leaves, the next start removes.
            std::thread::spawn(move || delete(trash));
        }
    }
}

impl Index {
    fn find(&self, reference: &str) -> Option<&Record> {
        // A reference with a digest is never looked up among the names, which an importer can choose freely.
        let Some(digest) = digest_of(reference) else {
            let digest = candidates(reference).into_iter().find_map(|name| self.names.get(&name))?;
            return self.records.get(digest);
        };
        // As in other runtimes, `NAME@DIGEST` must be known in this repository: policies allow images by their names.
        let is_in_repository = |record: &&Record| {
            let mut names = record.names.iter().chain(&record.repo_digests);
            !reference.contains('@') || names.any(|name| is_same_repository(name, reference))
        };
        let is_listed = |record: &&Record| record.repo_digests.iter().any(|repo| repo.ends_with(&digest));
        self.records
            .get(&digest)
            .into_iter()
            .chain(self.records.values().filter(is_listed))
            .filter(|record| !self.damaged.contains(&record.digest))
            .find(is_in_repository)
    }

    fn sound_records(&self) -> impl Iterator<Item = &Record> {
        self.records.values().filter(|record| !self.damaged.contains(&record.digest))
    }

    /// Adds an image. Returns the digests of the images whose names it took over.
    fn insert(&mut self, record: Record) -> Vec<String> {
        let mut losers = Vec::new();
        for name in &record.names {
            let Some(before) = self.names.insert(name.clone(), record.digest.clone()) else { continue };
            if before != record.digest
                && let Some(loser) = self.records.get_mut(&before)
            {
                loser.names.retain(|other| other != name);
                losers.push(before);
            }
        }
        self.sequence = self.sequence.max(record.sequence);
        self.records.insert(record.digest.clone(), record);
        losers
    }

    fn set_names(&mut self, digest: &str, names: Vec<String>) {
        let Some(record) = self.records.get_mut(digest) else { return };
        for name in std::mem::replace(&mut record.names, names) {
            if !record.names.contains(&name) {
                self.names.remove(&name);
            }
        }
    }

    /// Remembers that the image is in use now.
    fn touch(&mut self, digest: &str) {
        self.sequence += 1;
        self.used.insert(digest.to_owned(), Use { order: self.sequence, at: Instant::now() });
    }

    /// The order of an image's arrival or last use.
    fn last_use(&self, record: &Record) -> u64 {
        record.sequence.max(self.used.get(&record.digest).map_or(0, |last_use| last_use.order))
    }

    /// Files and unpacked layers that an image or a lease needs.
    fn needed(&self) -> HashSet<&str> {
        let records = self.records.values();
        let images =
            records.flat_map(|record| record.content().map(|(digest, _)| digest).chain(record.diff_ids()));
        images.chain(self.leased.keys().map(String::as_str)).collect()
    }
}

pub(crate) fn free_bytes(dir: &Path) -> std::io::Result<u64> {
    let disk = rustix::fs::statvfs(dir)?;
    Ok(disk.f_bavail * disk.f_frsize)
}

fn merge(names: &mut Vec<String>, known: &[String]) {
    for name in known {
        if !names.contains(name) {
            names.push(name.clone());
        }
    }
}

pub(crate) fn copy(
    from: &mut impl Read,
    mut to: impl FnMut(&[u8]) -> std::io::Result<()>,
) -> std::io::Result<()> {
    let mut buffer = vec![0; 128 * 1024];
    loop {
        match from.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(length) => to(&buffer[..length])?,
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// A lock per key.
#[derive(Default)]
struct Turns<Lock> {
    locks: Mutex<HashMap<String, Arc<Lock>>>,
}

impl<Lock: Default> Turns<Lock> {
    fn of(&self, key: &str) -> Arc<Lock> {
        let mut locks = self.locks.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(key.to_owned()).or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ImageKind;

    fn wasm(text: &str) -> Vec<u8> {
        [b"\0asm\x01\0\0\0".as_slice(), text.as_bytes()].concat()
    }

    struct Files {
        dir: tempfile::TempDir,
    }

    impl Files {
        fn new() -> Self {
            Self { dir: tempfile::tempdir().unwrap() }
        }
        fn store(&self) -> ImageStore {
            ImageStore::open(&self.dir.path().join("store")).unwrap()
        }
        fn write(&self, bytes: &[u8]) -> PathBuf {
            let path = self.dir.path().join("input");
            fs::write(&path, bytes).unwrap();
            path
        }
        fn import(&self, store: &ImageStore, name: &str, text: &str) -> Image {
            store.import(name, &self.write(&wasm(text)), None).unwrap()
        }
        fn count(&self, dir: &str) -> usize {
            fs::read_dir(self.dir.path().join("store").join(dir)).unwrap().count()
        }
    }

    #[test]
    fn an_imported_file_is_found_by_name_and_digest_also_after_a_restart() {
        let files = Files::new();
        let image = files.import(&files.store(), "hello", "a");
        let store = files.store();
        for reference in ["hello", "hello:latest", &image.digest, image.digest.trim_start_matches("sha256:")]
        {
            assert_eq!(store.get(reference).expect(reference).digest, image.digest);
        }
        assert!(store.get("hello:v2").is_none());
        let ImageKind::Wasm { file, .. } = store.get("hello").unwrap().kind else { panic!("not wasm") };
        assert_eq!(fs::read(file).unwrap(), wasm("a"));
    }

    #[test]
    fn a_name_moves_to_the_newer_image_and_the_older_goes() {
        let files = Files::new();
        let store = files.store();
        files.import(&store, "hello", "a");
        let newer = files.import(&store, "hello", "b");
        assert_eq!(store.get("hello").unwrap().digest, newer.digest);
        assert_eq!((store.list().len(), files.count("images"), files.count("blobs/sha256")), (1, 1, 1));
        assert_eq!(files.store().list().len(), 1);
    }

    #[test]
    fn content_stays_until_its_last_name_goes() {
        let files = Files::new();
        let store = files.store();
        files.import(&store, "one", "a");
        files.import(&store, "two", "a");
        assert_eq!(store.get("one").unwrap().names.len(), 2);
        store.remove("one").unwrap();
        assert!(store.get("one").is_none() && store.get("two").is_some());
        assert!(files.store().get("one").is_none());
        store.remove("two").unwrap();
        assert_eq!((files.count("images"), files.count("blobs/sha256")), (0, 0));
        assert!(matches!(store.remove("two"), Err(PullError::NotFound(_))));
    }

    #[test]
    fn removing_by_digest_removes_all_names() {
        let files = Files::new();
        let store = files.store();
        files.import(&store, "one", "a");
        let image = files.import(&store, "two", "a");
        store.remove(&image.digest).unwrap();
        assert!(store.list().is_empty());
    }

    #[test]
    fn what_is_not_what_was_announced_is_refused_and_leaves_nothing() {
        let files = Files::new();
        let store = files.store();
        let wrong = format!("sha256:{}", "0".repeat(64));
        let error = store.import("x", &files.write(&wasm("a")), Some(&wrong)).unwrap_err();
        assert!(error.to_string().contains("instead of sha256:0000"), "{error}");
        let error = store.import("x", &files.write(b"#!/bin/sh"), None).unwrap_err();
        assert!(error.to_string().contains("not a WebAssembly file"), "{error}");
        let error = store.import("x", &files.write(b""), None).unwrap_err();
        assert!(error.to_string().contains("empty"), "{error}");
        assert_eq!((files.count("images"), files.count("blobs/sha256"), files.count("tmp")), (0, 0, 0));
    }

    #[test]
    fn a_damaged_entry_costs_one_image_only() {
        let files = Files::new();
        let store = files.store();
        let damaged = files.import(&store, "damaged", "a");
        files.import(&store, "sound", "b");
        fs::write(store.shared.dirs.record(&damaged.digest), b"{\"digest\":").unwrap();
        let store = files.store();
        assert!(store.get("damaged").is_none() && store.get("sound").is_some());
        // The content was removed, too, and can be imported again.
        assert_eq!(files.count("blobs/sha256"), 1);
        files.import(&store, "damaged", "a");
        assert!(files.store().get("damaged").is_some());
    }

    #[test]
    fn rotten_content_is_noticed_and_never_handed_out_again() {
        let files = Files::new();
        let image = files.import(&files.store(), "hello", "abc");
        let store = files.store();
        fs::write(store.shared.dirs.blob(&image.digest), wasm("abd")).unwrap();
        assert!(store.verify(&image).unwrap_err().to_string().contains("damaged"));
        assert!(store.get("hello").is_none());
        // Truncated content is detected when the store opens.
        let image = files.import(&store, "hello", "abc");
        store.verify(&image).unwrap();
        fs::write(store.shared.dirs.blob(&image.digest), b"\0asm").unwrap();
        assert!(files.store().get("hello").is_none());
    }

    #[test]
    fn an_image_that_is_damaged_while_in_use_is_hidden_until_it_is_imported_again() {
        let files = Files::new();
        let store = files.store();
        let image = files.import(&store, "hello", "abc");
        let _lease = store.lease(&image);
        store.verify(&image).unwrap();
        fs::write(store.shared.dirs.blob(&image.digest), wasm("abd")).unwrap();
        store.verify_again(&image).unwrap_err();
        assert!(store.get(&image.digest).is_none() && store.content_size(&image.digest).is_none());
        files.import(&store, "hello", "abc");
        store.verify(&store.get(&image.digest).unwrap()).unwrap();
    }

    #[test]
    fn damaged_extracted_files_are_discarded_and_their_image_stays() {
        let files = Files::new();
        let store = files.store();
        let image = files.import(&store, "hello", "abc");
        let (dir, digest) = (store.shared.dirs.files(&image.digest), crate::content_digest(b"page"));
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join(&digest), "page").unwrap();
        store.verify(&image).unwrap();
        assert_eq!(
            store.wasm_files(),
            HashMap::from([(image.digest.clone(), false), (digest.clone(), false)])
        );
        fs::write(dir.join(&digest), "pale").unwrap();
        let _lease = store.lease(&image);
        store.verify_again(&image).unwrap();
        assert_eq!(store.wasm_files(), HashMap::from([(image.digest, true)]));
    }

    #[test]
    fn a_crash_between_content_and_entry_leaves_nothing() {
        let files = Files::new();
        let store = files.store();
        let mut pending = store.receive().unwrap();
        pending.write(&wasm("a")).unwrap();
        let verified = pending.verify("x", None).unwrap();
        let digest = verified.digest.clone();
        verified.move_into_store().unwrap();
        let mut unfinished = store.receive().unwrap();
        unfinished.write(b"half").unwrap();
        std::mem::forget(unfinished);
        let store = files.store();
        assert!(store.get(&digest).is_none());
        assert_eq!((files.count("blobs/sha256"), files.count("tmp")), (0, 0));
    }

    #[test]
    fn of_two_entries_that_claim_a_name_the_later_has_it() {
        let files = Files::new();
        let store = files.store();
        let first = files.import(&store, "first", "a");
        let second = files.import(&store, "hello", "b");
        // The state after a crash between writing the second entry and taking the name from the first.
        let mut record = store.index().records[&first.digest].clone();
        record.names.push("hello".to_owned());
        record.write(&store.shared.dirs).unwrap();
        let store = files.store();
        assert_eq!(store.get("hello").unwrap().digest, second.digest);
        assert_eq!(store.get("first").unwrap().names, ["first"]);
    }

    #[test]
    fn many_threads_import_the_same_file_at_once() {
        let files = Files::new();
        let (store, path) = (files.store(), files.write(&wasm("a")));
        std::thread::scope(|scope| {
            for number in 0..8 {
                let (store, path) = (store.clone(), path.clone());
                scope.spawn(move || store.import(&format!("name-{number}"), &path, None).unwrap());
            }
        });
        assert_eq!(store.list()[0].names.len(), 8);
        assert_eq!(files.store().list()[0].names.len(), 8);
    }
}
