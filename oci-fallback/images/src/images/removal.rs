//! Removes images, and the files and layers that no image needs any more.

use std::{
    collections::HashSet,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use super::Index;
use crate::{
    Image, PullError,
    record::{Record, StoreDirs},
};

/// The minimum age of a tenant's image to remove. That of an evicted pod must go before the next pod is evicted.
const TENANT_LEAST_AGE: Duration = Duration::from_secs(5);

/// Saves an image record whose names changed. Removes the image instead if it has no names and no lease.
pub(super) fn save_or_remove(dirs: &StoreDirs, index: &mut Index, digest: &str) -> Result<(), PullError> {
    let Some(record) = index.records.get(digest) else { return Ok(()) };
    if !record.names.is_empty() || index.leased.contains_key(digest) {
        record.write(dirs)?;
        return Ok(());
    }
    remove_file(&dirs.record(digest))?;
    let Some(record) = index.records.remove(digest) else { return Ok(()) };
    index.used.remove(digest);
    index.verified.remove(digest);
    index.damaged.remove(digest);
    index.removals += 1;
    let needed = index.needed();
    let files: Vec<_> =
        record.content().map(|(file, _)| file).filter(|file| !needed.contains(file)).collect();
    let layers: Vec<_> = record.diff_ids().filter(|layer| !needed.contains(layer)).collect();
    for file in files {
        remove_file(&dirs.blob(file))?;
    }
    for layer in layers {
        discard(&dirs.layer(layer), dirs, &mut index.trash)?;
    }
    discard(&dirs.volume(digest), dirs, &mut index.trash)?;
    Ok(discard(&dirs.files(digest), dirs, &mut index.trash)?)
}

/// Removes images that lost their names while a container used them, and are now unused.
pub(super) fn remove_nameless(
    dirs: &StoreDirs,
    index: &mut Index,
    kept: &HashSet<String>,
) -> Result<(), PullError> {
    let nameless = index.records.values().filter(|record| record.names.is_empty());
    let digests: Vec<_> = nameless.map(|record| record.digest.clone()).collect();
    digests
        .iter()
        .filter(|digest| !kept.contains(*digest))
        .try_for_each(|digest| save_or_remove(dirs, index, digest))
}

/// Removes files and layers that no image needs. An interrupted import, pull or removal leaves them behind.
pub(super) fn remove_orphans(dirs: &StoreDirs, index: &mut Index) -> Result<(), PullError> {
    let needed = index.needed();
    let mut trash = Vec::new();
    for path in unneeded(&dirs.blobs, &needed)? {
        remove_file(&path)?;
    }
    for path in unneeded(&dirs.layers, &needed)? {
        discard(&path, dirs, &mut trash)?;
    }
    index.trash.extend(trash);
    Ok(())
}

/// Removes interrupted downloads that no pull is resuming.
pub(super) fn remove_partials(index: &mut Index, dirs: &StoreDirs) -> Result<(), PullError> {
    for path in unneeded(&dirs.partials, &index.leased.keys().map(String::as_str).collect())? {
        remove_file(&path)?;
    }
    Ok(())
}

/// Removes the least recently used image, unless it is in use.
pub(super) fn remove_oldest(
    index: &mut Index,
    dirs: &StoreDirs,
    kept: &HashSet<String>,
    least_age: Duration,
) -> Result<Option<Image>, PullError> {
    let is_free = |record: &&Record| {
        let last_use = index.used.get(&record.digest);
        let least_age = if record.tenants.is_empty() { least_age } else { least_age.min(TENANT_LEAST_AGE) };
        !kept.contains(&record.digest)
            && !index.leased.contains_key(&record.digest)
            && last_use.is_none_or(|last_use| last_use.at.elapsed() >= least_age)
    };
    let order = |record: &&Record| (record.tenants.is_empty(), index.last_use(record));
    let Some(record) = index.records.values().filter(is_free).min_by_key(order) else { return Ok(None) };
    let (digest, image) = (record.digest.clone(), record.image(dirs));
    index.set_names(&digest, Vec::new());
    save_or_remove(dirs, index, &digest)?;
    Ok(Some(image))
}

/// The entries of a directory that aren't `needed`. Names are digests without `sha256:`, and may have an extension.
fn unneeded(dir: &Path, needed: &HashSet<&str>) -> std::io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let digest = format!("sha256:{}", path.file_stem().unwrap_or_default().to_string_lossy());
        if !needed.contains(digest.as_str()) {
            found.push(path);
        }
    }
    Ok(found)
}

/// Moves an unpacked layer away, so that it can be deleted later.
fn discard(layer: &Path, dirs: &StoreDirs, trash: &mut Vec<PathBuf>) -> std::io::Result<()> {
    let temporary = dirs.temporary();
    match fs::rename(layer, &temporary) {
        Ok(()) => trash.push(temporary),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Deletes directories, however deeply an image nests them. Leftovers are removed the next time the store opens.
pub(super) fn delete(trash: Vec<PathBuf>) {
    for path in trash {
        match naru_files::guest_files::remove(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                tracing::warn!(path = %path.display(), %error, "cannot delete a layer");
            }
            _ => {}
        }
    }
}

pub(super) fn remove_file(path: &Path) -> std::io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
