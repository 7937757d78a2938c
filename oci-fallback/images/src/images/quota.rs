//! Limits the disk space of each tenant's images: packed, unpacked and compiled.
//!
//! **Invariant:** a tenant's layer is measured before it is unpacked, and a tenant adds one image at a time.

use std::{
    collections::HashSet,
    io::{self, ErrorKind},
    sync::Arc,
};

use tokio::sync::OwnedMutexGuard;

use super::{ImageStore, Index, removal::save_or_remove};
use crate::{
    Limits, PullError, Settings,
    entries::read_entries,
    record::{Record, StoreDirs},
    unpack,
};

/// The space that a file, link or directory takes at least, in bytes.
const BLOCK: u64 = 4096;
/// The bytes that are decompressed beyond the quota at most. An archive can have any amount of padding.
const MAX_PADDING: u64 = 1 << 30;

/// The tenant to which a handle of the store charges new images.
pub(super) struct TenantQuota {
    namespace: String,
    max_bytes: u64,
    pub settings: Settings,
    _turn: OwnedMutexGuard<()>,
}

impl ImageStore {
    /// A handle whose pulls and imports count towards a tenant's `max_bytes`. Waits until the tenant's previous one is dropped.
    pub async fn for_tenant(&self, namespace: &str, max_bytes: u64) -> Self {
        let turn = self.shared.tenants.of(namespace).lock_owned().await;
        let mut settings = self.shared.settings.clone();
        let limits = &mut settings.limits;
        limits.reserve_bytes = limits.reserve_bytes.max(limits.tenant_reserve_bytes);
        limits.image_bytes = limits.image_bytes.min(max_bytes);
        limits.unpacked_bytes = limits.unpacked_bytes.min(max_bytes.saturating_add(MAX_PADDING));
        limits.entries = limits.entries.min((max_bytes / BLOCK + 1) as usize);
        let quota = TenantQuota { namespace: namespace.to_owned(), max_bytes, settings, _turn: turn };
        Self { shared: Arc::clone(&self.shared), quota: Some(Arc::new(quota)) }
    }

    pub(crate) fn tenant(&self) -> Option<&str> {
        self.quota.as_ref().map(|quota| quota.namespace.as_str())
    }

    /// The limits for extracting the files of a stored image.
    pub(crate) fn limits_for(&self, digest: &str) -> Limits {
        let mut limits = self.settings().limits.clone();
        if self.index().records.get(digest).is_some_and(|record| !record.tenants.is_empty()) {
            limits.reserve_bytes = limits.reserve_bytes.max(limits.tenant_reserve_bytes);
        }
        limits
    }

    /// Removes the files of a tenant's pull or import that belong to no image, and so count towards no quota.
    pub(crate) fn remove_uncharged(&self) -> Result<(), PullError> {
        if self.quota.is_some() { self.remove_unfinished() } else { Ok(()) }
    }

    /// Adds the unpacked sizes of these layers to the record of a tenant's image. Writes no file.
    pub(crate) fn measure(&self, record: &mut Record, layers: &[&str]) -> Result<(), PullError> {
        let Some(quota) = &self.quota else { return Ok(()) };
        for &layer in layers {
            if record.unpacked.contains_key(layer) {
                continue;
            }
            let known = self.index().records.values().find_map(|known| known.unpacked.get(layer).copied());
            let remaining = quota.max_bytes.saturating_sub(record.unpacked.values().sum());
            let bytes = known.map_or_else(|| self.unpacked_size(layer, remaining), Ok);
            let bytes = bytes.map_err(|error| match error.kind() {
                ErrorKind::QuotaExceeded => quota.exceeded(),
                _ => unpack::describe(record.names.first().unwrap_or(&record.digest), layer, error),
            })?;
            record.unpacked.insert(layer.to_owned(), bytes);
        }
        Ok(())
    }

    /// Checks that a tenant's quota allows a new image. If necessary, the tenant loses its oldest unused images for it.
    pub(crate) fn admit(&self, new: &Record) -> Result<(), PullError> {
        let Some(quota) = &self.quota else { return Ok(()) };
        self.change(|index, dirs| make_room(index, dirs, new, &quota.namespace, quota.max_bytes))
    }

    /// Adds a file of compiled code to the image with this digest, for a tenant with a quota of `max_bytes`. Files with
    /// the same key count once. Blocks.
    ///
    /// # Errors
    /// The code is new, and exceeds the quota or has brought the disk too close to evictions. It is not recorded then.
    pub fn charge_code(
        &self,
        image: &str,
        (key, bytes): (&str, u64),
        namespace: &str,
        max_bytes: u64,
    ) -> Result<(), PullError> {
        let (limits, is_new) = (self.limits_for(image), !self.has_code(key));
        self.change(|index, dirs| {
            let record = index.records.get(image).filter(|record| !record.code.contains_key(key));
            let Some(mut record) = record.cloned() else { return Ok(()) };
            record.code.insert(key.to_owned(), bytes);
            if !record.tenants.is_empty() {
                // Otherwise one tenant could fetch images, and another one have them compiled for free.
                record.tenants.insert(namespace.to_owned());
                make_room(index, dirs, &record, namespace, max_bytes)?;
                if is_new {
                    unpack::check_space(&dirs.blobs, &limits)?;
                }
            }
            if let Err(error) = record.write(dirs) {
                tracing::warn!(image, %error, "cannot save the size of an image's compiled code");
            }
            index.records.insert(image.to_owned(), record);
            Ok(())
        })
    }

    /// Whether [`Self::charge_code`] has recorded this key for any image.
    pub fn has_code(&self, key: &str) -> bool {
        self.index().records.values().any(|record| record.code.contains_key(key))
    }

    /// An upper bound for the disk space of an unpacked layer. Fails with [`ErrorKind::QuotaExceeded`] above `max_bytes`.
    fn unpacked_size(&self, layer: &str, max_bytes: u64) -> io::Result<u64> {
        let (mut bytes, mut previous) = (0, Vec::new());
        read_entries(self.dirs().open(layer)?, &self.settings().limits, |entry, records| {
            let path = records.get("path").map_or_else(|| entry.path_bytes().into_owned(), <[u8]>::to_vec);
            // An archive need not list the directories of a path.
            let common = path.iter().zip(&previous).take_while(|(new, old)| new == old).count();
            let dirs = path[common..].split(|byte| *byte == b'/').filter(|name| !name.is_empty()).skip(1);
            let attributes: usize = records.0.iter().map(|(key, value)| key.len() + value.len()).sum();
            bytes += (entry.size() + attributes as u64).max(1).next_multiple_of(BLOCK)
                + dirs.count() as u64 * BLOCK;
            // The next path may lead through this link to directories that do not exist yet.
            previous = if entry.header().entry_type().is_symlink() { Vec::new() } else { path };
            if bytes > max_bytes { Err(ErrorKind::QuotaExceeded.into()) } else { Ok(()) }
        })?;
        Ok(bytes)
    }
}

/// Removes a tenant's oldest unused images until the rest and `new` are within `max_bytes`. Removes none if that is not enough.
fn make_room(
    index: &mut Index,
    dirs: &StoreDirs,
    new: &Record,
    namespace: &str,
    max_bytes: u64,
) -> Result<(), PullError> {
    let own = index.records.values().filter(|record| record.tenants.contains(namespace));
    let (mut kept, mut unused): (Vec<_>, Vec<_>) = own
        .filter(|record| record.digest != new.digest)
        .partition(|record| index.leased.contains_key(&record.digest));
    kept.push(new);
    let mut usage = DiskShare::default();
    if kept.into_iter().any(|record| usage.add(record) > max_bytes) {
        return Err(PullError::OverQuota { namespace: namespace.to_owned(), max_bytes });
    }
    unused.sort_by_key(|record| std::cmp::Reverse(index.last_use(record)));
    let surplus = unused.into_iter().filter(|record| usage.add(record) > max_bytes);
    let surplus: Vec<_> = surplus.map(|record| record.digest.clone()).collect();
    for digest in surplus {
        let Some(record) = index.records.get_mut(&digest) else { continue };
        record.tenants.remove(namespace);
        if record.tenants.is_empty() {
            index.set_names(&digest, Vec::new());
        }
        save_or_remove(dirs, index, &digest)?;
    }
    Ok(())
}

impl TenantQuota {
    fn exceeded(&self) -> PullError {
        PullError::OverQuota { namespace: self.namespace.clone(), max_bytes: self.max_bytes }
    }
}

/// The disk space of several images. Blobs, code and the layers of Linux images count once; Wasm images are extracted separately.
#[derive(Default)]
struct DiskShare<'a> {
    bytes: u64,
    blobs: HashSet<&'a str>,
    linux_layers: HashSet<&'a str>,
}

impl<'a> DiskShare<'a> {
    /// Returns the new total in bytes.
    fn add(&mut self, record: &'a Record) -> u64 {
        let code = record.code.iter().map(|(key, bytes)| (key.as_str(), *bytes));
        let blobs = record.content().chain(code).filter(|(digest, _)| self.blobs.insert(*digest));
        let layers = record.unpacked.iter().map(|(digest, bytes)| (digest.as_str(), *bytes));
        let layers = layers.filter(|(digest, _)| record.linux.is_none() || self.linux_layers.insert(*digest));
        self.bytes =
            blobs.chain(layers).fold(self.bytes, |sum, (_, bytes)| sum.saturating_add(bytes.max(BLOCK)));
        self.bytes
    }
}
