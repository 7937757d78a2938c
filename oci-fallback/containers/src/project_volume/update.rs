//! Merges an image's files into a volume: each that differs from the last image's is replaced, added or removed.
//!
//! **Invariant:** content that the program has written is never replaced or removed, and an interrupted update is finished by the
//! next one, also with another image. No link in the volume is followed.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{PermissionsExt as _, fchown, lchown, symlink},
    path::{Path, PathBuf},
};

use naru_files::guest_files;

use super::{
    record::{Content, Record},
    shipped::ShippedFiles,
};
use crate::{
    image_volumes::path_of,
    seed::{MAX_BYTES, MAX_FILES, open_dir},
};

/// The directory in the volume in which files are written, before they get their names.
const DRAFTS: &str = ".naru-drafts";
/// SQLite applies these files to the database beside them, so a database and its journals are only replaced together.
const JOURNALS: [&str; 2] = ["-wal", "-journal"];
/// The extensions of files that a server runs.
const CODE: [&str; 6] = ["cjs", "js", "jsx", "mjs", "py", "ts"];

/// The changes that an update may make.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Changes {
    All,
    /// Only paths that no earlier image had.
    Additions,
}

struct Update<'a> {
    allowed: Changes,
    shipped: &'a ShippedFiles,
    volume: &'a Path,
    /// The user and the group of new files.
    owner: (u32, u32),
    record: Record,
    /// Without a record, files that are equal to the image's count as the image's, except in a directory for data.
    has_record: bool,
    /// The bytes of the volume that may still be read. The record and the sizes of files are up to the program.
    read_budget: u64,
}

/// Returns the relative paths that keep the program's content, although the image has new content for them.
///
/// # Errors
/// Before any change, if one of them is code outside the directories for data: the new version would seem to run, and would not.
pub(super) fn run(
    shipped: &ShippedFiles,
    volume: &Path,
    owner: (u32, u32),
    allowed: Changes,
) -> io::Result<Vec<PathBuf>> {
    let read = || {
        let record = Record::read(volume)?;
        let has_record = record != Record::default();
        io::Result::Ok(Update {
            allowed,
            shipped,
            volume,
            owner,
            record,
            has_record,
            read_budget: 2 * MAX_BYTES,
        })
    };
    if read()?.outdated()?.is_empty() {
        return Ok(Vec::new());
    }
    // A task may start beside the first pod. Waiting for the lock would let a container block this thread.
    let locked = open_dir(volume)?;
    locked.try_lock().map_err(|_| io::Error::other("another container is updating it"))?;
    let mut update = read()?;
    let (mut changes, mut conflicts) = (BTreeSet::new(), Vec::new());
    let mut kept = Vec::new();
    for (base, paths) in update.outdated()? {
        if update.may_replace(&base, &paths)? {
            changes.extend(paths);
        } else {
            kept.extend(paths);
        }
    }
    for path in kept {
        let wanted = update.wanted(&path).clone();
        if wanted == Content::Absent {
            // Old code can take precedence over new, as `lib.js` does over `lib/index.js`.
            if is_code(&path, &wanted) && update.find(&path, &BTreeSet::new())? != Some(Content::Absent) {
                conflicts.push(path);
            } else {
                update.record.set(&path, BTreeSet::new());
            }
        } else if update.find(&path, &[wanted.clone()].into())?.as_ref() != Some(&wanted) {
            if is_code(&path, &wanted) && !shipped.is_data(&path) {
                return Err(io::Error::other(format!(
                    "the application and this version have both changed {}: if that is data, list it in .naruignore; \
                     otherwise delete it with `naru task -- rm`, and deploy again",
                    path.display()
                )));
            }
            conflicts.push(path);
        }
    }
    if !changes.is_empty() || conflicts.is_empty() {
        update.apply(&changes)?;
    }
    Ok(conflicts)
}

impl Update<'_> {
    fn wanted(&self, path: &Path) -> &Content {
        self.shipped.entries.get(path).unwrap_or(&Content::Absent)
    }

    /// The paths for which the image has new content, grouped by [`database_of`].
    fn outdated(&self) -> io::Result<BTreeMap<PathBuf, Vec<PathBuf>>> {
        let paths: BTreeSet<_> = self.record.paths().chain(self.shipped.entries.keys().cloned()).collect();
        if paths.len() > 3 * MAX_FILES as usize {
            return Err(io::Error::other("the volume's record lists too many files"));
        }
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for path in paths.into_iter().filter(|path| self.shipped.covers(path)) {
            let recorded = self.record.contents(&path);
            let is_allowed = self.allowed == Changes::All || recorded.iter().eq([&Content::Absent]);
            if is_allowed && recorded.iter().ne([self.wanted(&path)]) {
                groups.entry(database_of(&path)).or_default().push(path);
            }
        }
        Ok(groups)
    }

    /// Whether the program has written none of the `outdated` paths, nor another file of the database `base`.
    fn may_replace(&mut self, base: &Path, outdated: &[PathBuf]) -> io::Result<bool> {
        let journals = JOURNALS.map(|suffix| {
            let mut name = base.as_os_str().to_owned();
            name.push(suffix);
            PathBuf::from(name)
        });
        for path in journals.iter().map(PathBuf::as_path).chain([base]) {
            let mut harmless = self.record.contents(path);
            harmless.insert(Content::Absent);
            // An image may have a copy of the program's data. That stays the program's, or the next image would replace it.
            if !(self.has_record || self.shipped.is_data(path)) || *self.wanted(path) == Content::Directory {
                harmless.insert(self.wanted(path).clone());
            }
            let is_outdated = outdated.iter().any(|own| own == path);
            let is_harmless = match self.find(path, &harmless)? {
                Some(Content::Directory | Content::File { size: 0, .. }) if !is_outdated => true,
                found => found.is_some_and(|content| harmless.contains(&content)),
            };
            if !is_harmless {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The content in the volume. `None` if it is plainly none of the `expected`.
    fn find(&mut self, path: &Path, expected: &BTreeSet<Content>) -> io::Result<Option<Content>> {
        let found = guest_files::open_below(self.volume, parent(path)).and_then(|dir| {
            let place = path_of(&dir).join(name(path)?);
            Ok((fs::symlink_metadata(&place)?, place, dir))
        });
        let (metadata, place, _dir) = match found {
            Ok(found) => found,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Some(Content::Absent)),
            Err(error) if is_below_no_directory(&error) => {
                // The image may have a directory in place of its own file.
                let is_replaced = |above: &Path| {
                    !self.record.contents(above).contains(&Content::Absent)
                        && !self.record.contents(above).contains(&Content::Directory)
                };
                return Ok(path.ancestors().skip(1).any(is_replaced).then_some(Content::Absent));
            }
            Err(error) => return Err(error),
        };
        let length = metadata.len();
        let has_size = |content: &Content| matches!(content, Content::File { size, .. } if *size == length);
        if metadata.is_dir() {
            Ok(Some(Content::Directory))
        } else if metadata.is_symlink() {
            Ok(Some(Content::link(&fs::read_link(place)?)))
        } else if metadata.is_file() && (length == 0 || expected.iter().any(has_size)) {
            self.read_budget =
                self.read_budget.checked_sub(length).ok_or_else(|| io::Error::other("they are too large"))?;
            Content::file(&guest_files::open_file(&place)?).map(Some)
        } else {
            Ok(None)
        }
    }

    fn apply(&mut self, changes: &BTreeSet<PathBuf>) -> io::Result<()> {
        let place = self.volume.join(DRAFTS);
        if fs::symlink_metadata(&place).is_ok() {
            guest_files::remove_tree(&place)?;
        }
        fs::create_dir(&place)?;
        let dir = open_dir(&place)?;
        let draft = |name: &str| path_of(&dir).join(name);
        for (number, path) in changes.iter().enumerate() {
            self.write_draft(path, &draft(&number.to_string()))?;
            let mut contents = self.record.contents(path);
            contents.extend([Content::Absent, self.wanted(path).clone()]);
            self.record.set(path, contents);
        }
        self.record.write(self.volume, &draft("record"))?;
        for path in changes.iter().rev() {
            self.remove(path)?;
        }
        for (number, path) in changes.iter().enumerate() {
            let wanted = self.wanted(path).clone();
            let placed = match wanted {
                Content::Absent => Ok(()),
                Content::Directory => self.make_dirs(path).map(drop),
                Content::Link(_) | Content::File { .. } => self
                    .make_dirs(parent(path))
                    .and_then(|dir| fs::rename(draft(&number.to_string()), path_of(&dir).join(name(path)?))),
            };
            placed.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
            self.record.set(path, [wanted].into());
        }
        self.record.write(self.volume, &draft("record"))?;
        guest_files::remove_tree(&place)
    }

    /// A copy has the present time. With an older one, browsers and Python's caches could keep the content before a rollback.
    fn write_draft(&self, path: &Path, draft: &Path) -> io::Result<()> {
        let (source, (uid, gid)) = (self.shipped.dir.join(path), self.owner);
        match self.wanted(path) {
            Content::Absent | Content::Directory => Ok(()),
            Content::Link(_) => {
                symlink(fs::read_link(source)?, draft)?;
                lchown(draft, Some(uid), Some(gid))
            }
            Content::File { executable, .. } => {
                let mut file = File::create_new(draft)?;
                io::copy(&mut File::open(source)?, &mut file)?;
                fchown(&file, Some(uid), Some(gid))?;
                file.set_permissions(Permissions::from_mode(if *executable { 0o755 } else { 0o644 }))
            }
        }
    }

    /// Removes the old content. A directory stays if the image still has one, or the program has files in it.
    fn remove(&self, path: &Path) -> io::Result<()> {
        let removed = guest_files::open_below(self.volume, parent(path)).and_then(|dir| {
            let place = path_of(&dir).join(name(path)?);
            match fs::symlink_metadata(&place)?.is_dir() {
                true if *self.wanted(path) == Content::Directory => Ok(()),
                true => fs::remove_dir(place),
                false => fs::remove_file(place),
            }
        });
        let is_expected = |error: &io::Error| {
            matches!(error.kind(), ErrorKind::NotFound | ErrorKind::DirectoryNotEmpty)
                || is_below_no_directory(error)
        };
        removed.or_else(|error| if is_expected(&error) { Ok(()) } else { Err(error) })
    }

    /// Opens a directory, and creates it and those above it as needed.
    fn make_dirs(&self, path: &Path) -> io::Result<File> {
        let mut dir = open_dir(self.volume)?;
        for part in path {
            let place = path_of(&dir).join(part);
            let is_new = fs::create_dir(&place).is_ok();
            let inner = open_dir(&place)?;
            if is_new {
                fchown(&inner, Some(self.owner.0), Some(self.owner.1))?;
                inner.set_permissions(Permissions::from_mode(0o755))?;
            }
            dir = inner;
        }
        Ok(dir)
    }
}

/// The SQLite database to which `path` would belong as a journal, or else `path` itself.
fn database_of(path: &Path) -> PathBuf {
    let base = path.to_str().and_then(|text| JOURNALS.iter().find_map(|suffix| text.strip_suffix(suffix)));
    base.filter(|base| !base.is_empty() && !base.ends_with('/')).map_or(path, Path::new).to_owned()
}

fn is_code(path: &Path, content: &Content) -> bool {
    let extension = path.extension().and_then(|extension| extension.to_str());
    extension.is_some_and(|extension| CODE.contains(&extension))
        || (extension.is_none() && matches!(content, Content::File { executable: true, .. }))
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

fn name(path: &Path) -> io::Result<&Path> {
    path.file_name().map(Path::new).ok_or_else(|| ErrorKind::InvalidInput.into())
}

/// Whether a file or a link stands where the path needs a directory.
fn is_below_no_directory(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOTDIR | libc::ELOOP))
}
