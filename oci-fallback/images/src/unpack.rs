//! Unpacks a layer's archive into a directory that overlayfs takes as a `lowerdir`.
//!
//! Nothing in an archive escapes its directory. Parent directories are opened by the kernel with the layer as their
//! root (`RESOLVE_IN_ROOT`), so that links resolve inside it; the last component of a path is newly created and never
//! followed. Removals of files in lower layers become overlayfs' own whiteouts: a character device 0/0, or an opaque
//! directory. Not here: other layers. An archive can't change them, or link to their files.
//!
//! Specification: <https://github.com/opencontainers/image-spec/blob/v1.1.1/layer.md>

use std::{
    borrow::Cow,
    fs::File,
    io::{self, Read, Seek, SeekFrom, Write},
    os::fd::{AsFd, OwnedFd},
    path::Path,
    rc::Rc,
};

use naru_files::IMPLICIT_DIR;
use rustix::{
    fs::{AtFlags, Dev, FileType, Gid, Mode, OFlags, ResolveFlags, Timespec, Timestamps, Uid, XattrFlags},
    io::Errno,
};
use tar::{Entry, EntryType, Header};

use crate::{
    PullError,
    entries::{PaxRecords, digest_entries, invalid},
    images::free_bytes,
    settings::Limits,
};

const WHITEOUT: &[u8] = b".wh.";
const OPAQUE: &[u8] = b".wh..wh..opq";
/// The prefix of other aufs markers, which mean nothing here.
const AUFS: &[u8] = b".wh..wh.";
pub(crate) const OVERLAY_OPAQUE: &str = "trusted.overlay.opaque";
/// Bytes written between checks of the disk's free space.
pub(crate) const SPACE_CHECK: u64 = 16 << 20;
/// The space that a directory takes on most disks.
const DIR_BYTES: u64 = 4096;
/// The maximum number of symlinks that the kernel follows in one path.
const MAX_LINKS: u64 = 40;
/// null, zero, full, random, urandom, tty. Other devices are left out: containers get theirs from the
/// runtime.
const HARMLESS_DEVICES: [(u32, u32); 6] = [(1, 3), (1, 5), (1, 7), (1, 8), (1, 9), (5, 0)];

/// Unpacks `archive` into the new directory `dir`, and flushes it to disk.
pub(crate) fn unpack(
    archive: impl Read + 'static,
    dir: &Path,
    diff_id: &str,
    limits: &Limits,
) -> io::Result<()> {
    std::fs::create_dir(dir)?;
    let mut layer = Layer {
        root: rustix::fs::open(dir, DIR, Mode::empty())?,
        path: dir,
        limits,
        last_dir: None,
        dir_times: Vec::new(),
        dirs: 0,
        steps: 0,
        longest_link: 0,
        next_space_check: 0,
        buffer: vec![0; 128 * 1024],
    };
    set_mode(&layer.root, 0o755)?;
    let digest = digest_entries(archive, limits, |entry, records| {
        layer.add(entry, records).map_err(|error| about(&String::from_utf8_lossy(&entry.path_bytes()), error))
    })?;
    compare(&digest, diff_id)?;
    layer.set_dir_times()?;
    Ok(rustix::fs::syncfs(&layer.root)?)
}

/// Checks a layer's content against its `diff_id` without unpacking it.
pub(crate) fn check(archive: impl Read + 'static, diff_id: &str, limits: &Limits) -> io::Result<()> {
    compare(&digest_entries(archive, limits, |_, _| Ok(()))?, diff_id)
}

fn compare(digest: &str, diff_id: &str) -> io::Result<()> {
    if digest != diff_id {
        return Err(invalid(format!("its content has the digest {digest} instead of {diff_id}")));
    }
    Ok(())
}

/// Tests every operation that unpacking needs, in the new directory `dir`.
///
/// # Errors
/// Why unpacking is not possible, for the user.
pub(crate) fn probe(dir: &Path) -> Result<(), String> {
    let attempt = || {
        std::fs::create_dir(dir)?;
        let root = rustix::fs::open(dir, DIR, Mode::empty())?;
        open_in(&root, b".", ResolveFlags::empty())?;
        rustix::fs::fchown(&root, Some(Uid::from_raw(1)), Some(Gid::from_raw(1)))?;
        rustix::fs::fsetxattr(&root, OVERLAY_OPAQUE, b"y", XattrFlags::empty())?;
        whiteout(&root, b"removed")
    };
    let result = attempt().map_err(|error: io::Error| {
        format!("unpacking Linux images needs root, Linux 5.6 and a disk with extended attributes: {error}")
    });
    let _ = std::fs::remove_dir_all(dir);
    result
}

/// The error for a layer that cannot be unpacked. It says whether the archive or this host is at fault.
pub(crate) fn describe(image: &str, layer: &str, error: io::Error) -> PullError {
    use io::ErrorKind::{NotFound, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    match error.kind() {
        NotFound | PermissionDenied | QuotaExceeded | ReadOnlyFilesystem | StorageFull => {
            PullError::Io(error)
        }
        _ => PullError::Invalid { image: image.to_owned(), reason: format!("layer {layer}: {error}") },
    }
}

const DIR: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

struct Layer<'a> {
    root: OwnedFd,
    path: &'a Path,
    limits: &'a Limits,
    /// The last opened directory, cached because its entries are mostly consecutive.
    last_dir: Option<(Vec<u8>, Rc<OwnedFd>)>,
    /// Directory timestamps. They are set last, because each new file changes those of its directory.
    dir_times: Vec<(Vec<u8>, Timestamps)>,
    /// The number of directories created.
    dirs: usize,
    /// See [`Limits::path_steps`].
    steps: u64,
    /// The most directories that a link of this layer traverses.
    longest_link: u64,
    next_space_check: u64,
    buffer: Vec<u8>,
}

impl Layer<'_> {
    fn add(&mut self, entry: &mut Entry<'_, impl Read>, records: &PaxRecords<'_>) -> io::Result<()> {
        let kind = entry.header().entry_type();
        if kind.is_pax_global_extensions() {
            return Ok(());
        }
        let path = records.get("path").map_or_else(|| entry.path_bytes().into_owned(), <[u8]>::to_vec);
        let is_dir = kind.is_dir() || (kind.is_file() && path.ends_with(b"/"));
        let parts = parts(&path)?;
        // The root entry is skipped, as in containerd. An archive of a temporary directory would close `/` to all users
        // but root.
        let Some((&name, above)) = parts.split_last() else { return Ok(()) };
        let parent = self.dir(above)?;
        if name.starts_with(WHITEOUT) {
            return hide(&parent, name);
        }
        let existing = kind_of(&parent, name)?;
        let attributes = Attributes::of(entry.header(), records)?;
        if is_dir {
            return self.add_dir(&attributes, &parent, &parts, existing);
        }
        match existing {
            Some(Existing::Dir) => return Err(invalid("there is a directory of this name")),
            Some(_) => self.remove(&parent, name)?,
            None => {}
        }
        let header = entry.header();
        let target = || {
            let target = records.get("linkpath").map(Cow::from).or_else(|| entry.link_name_bytes());
            target.ok_or_else(|| invalid("the link has no target"))
        };
        match kind {
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                return self.add_file(entry, &attributes, &parent, name);
            }
            EntryType::Link => return self.add_hard_link(&target()?, &parent, name),
            EntryType::Symlink => {
                let target = target()?;
                rustix::fs::symlinkat(&*target, &parent, name)?;
                let steps = target.split(|byte| *byte == b'/').count() as u64;
                self.longest_link = self.longest_link.max(steps);
            }
            EntryType::Fifo => {
                rustix::fs::mknodat(&parent, name, FileType::Fifo, Mode::RUSR, 0)?;
            }
            EntryType::Char => {
                let device = (header.device_major()?.unwrap_or(0), header.device_minor()?.unwrap_or(0));
                if !HARMLESS_DEVICES.contains(&device) {
                    return Ok(());
                }
                let device = rustix::fs::makedev(device.0, device.1);
                rustix::fs::mknodat(&parent, name, FileType::CharacterDevice, Mode::RUSR, device)?;
            }
            _ => return Ok(()),
        }
        // These entries cannot be opened, so they are changed by path; nothing could have replaced them meanwhile.
        let Attributes { owner, group, mode, times, .. } = attributes;
        rustix::fs::chownat(&parent, name, Some(owner), Some(group), AtFlags::SYMLINK_NOFOLLOW)?;
        if kind != EntryType::Symlink {
            rustix::fs::chmodat(&parent, name, mode, AtFlags::empty())?;
        }
        Ok(rustix::fs::utimensat(&parent, name, &times, AtFlags::SYMLINK_NOFOLLOW)?)
    }

    fn add_dir(
        &mut self,
        attributes: &Attributes<'_>,
        parent: &OwnedFd,
        parts: &[&[u8]],
        existing: Option<Existing>,
    ) -> io::Result<()> {
        let name = parts.last().copied().unwrap_or_default();
        if !matches!(existing, None | Some(Existing::Dir)) {
            self.remove(parent, name)?;
        }
        if !matches!(existing, Some(Existing::Dir)) {
            self.make_dir(parent, name)?;
        }
        let dir = rustix::fs::openat(parent, name, DIR | OFlags::NOFOLLOW, Mode::empty())?;
        if matches!(existing, Some(Existing::Whiteout)) {
            make_opaque(&dir)?;
        }
        if matches!(existing, Some(Existing::Dir)) {
            let _ = rustix::fs::fremovexattr(&dir, IMPLICIT_DIR); // The attribute may be absent.
        }
        attributes.set(&dir)?;
        self.dir_times.push((parts.join(&b'/'), attributes.times.clone()));
        Ok(())
    }

    fn add_file(
        &mut self,
        entry: &mut Entry<'_, impl Read>,
        attributes: &Attributes<'_>,
        parent: &OwnedFd,
        name: &[u8],
    ) -> io::Result<()> {
        if attributes.records.0.iter().any(|(key, _)| key.starts_with(b"GNU.sparse.")) {
            return Err(invalid("it is stored as a sparse file in a way that isn't supported"));
        }
        let size = entry.size();
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut file = File::from(rustix::fs::openat(parent, name, flags, Mode::RUSR | Mode::WUSR)?);
        self.write(entry, &mut file)?;
        file.set_len(size)?;
        attributes.set(&file)?;
        Ok(rustix::fs::futimens(&file, &attributes.times)?)
    }

    /// Copies a file. Zeros become holes, so that an all-zero file needs no space.
    fn write(&mut self, from: &mut impl Read, file: &mut File) -> io::Result<()> {
        loop {
            let length = from.read(&mut self.buffer)?;
            let bytes = &self.buffer[..length];
            if bytes.is_empty() {
                return Ok(());
            }
            if bytes.iter().all(|byte| *byte == 0) {
                file.seek(SeekFrom::Current(length as i64))?;
                continue;
            }
            file.write_all(bytes)?;
            self.take_space(length as u64)?;
        }
    }

    /// Fails when the disk is nearly full. `bytes` were written since the last call.
    fn take_space(&mut self, bytes: u64) -> io::Result<()> {
        self.next_space_check = self.next_space_check.saturating_sub(bytes);
        if self.next_space_check == 0 {
            self.next_space_check = SPACE_CHECK;
            check_space(self.path, self.limits)?;
        }
        Ok(())
    }

    /// Creates a directory that only its owner can read for now.
    fn make_dir(&mut self, parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
        // An entry may have thousands of directories in its path.
        self.dirs += 1;
        if self.dirs > self.limits.entries {
            return Err(invalid(format!("the layer has more than {} directories", self.limits.entries)));
        }
        self.take_space(DIR_BYTES)?;
        Ok(rustix::fs::mkdirat(parent, name, Mode::RWXU)?)
    }

    fn add_hard_link(&mut self, target: &[u8], parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
        let missing = |error: Errno| {
            let target = String::from_utf8_lossy(target);
            invalid(format!("it is a hard link to {target}, which isn't a file of this layer: {error}"))
        };
        let parts = parts(target)?;
        let (file, above) = parts.split_last().ok_or_else(|| missing(Errno::ISDIR))?;
        let dir = self.open(above)?.map_err(missing)?;
        rustix::fs::linkat(&dir, *file, parent, name, AtFlags::empty()).map_err(missing)
    }

    /// Opens a directory of the layer, and creates it if the archive doesn't have it.
    fn dir(&mut self, parts: &[&[u8]]) -> io::Result<Rc<OwnedFd>> {
        let path = path(parts);
        if let Some((known, dir)) = &self.last_dir
            && *known == path
        {
            return Ok(Rc::clone(dir));
        }
        let dir = match self.open(parts)? {
            Err(Errno::NOENT) => self.make_dirs(parts)?,
            result => result?,
        };
        let dir = Rc::new(dir);
        self.last_dir = Some((path, Rc::clone(&dir)));
        Ok(dir)
    }

    /// Creates the missing directories of a path, from the top. Each is opened from its parent, not from the layer's
    /// root, or else deep paths would take quadratic time.
    fn make_dirs(&mut self, parts: &[&[u8]]) -> io::Result<OwnedFd> {
        let mut dir = self.root.try_clone()?;
        self.spend(parts.len() as u64)?;
        for (index, name) in parts.iter().enumerate() {
            let flags = DIR | OFlags::NOFOLLOW;
            dir = match rustix::fs::openat(&dir, *name, flags, Mode::empty()) {
                Err(Errno::NOENT) => {
                    self.make_dir(&dir, name)?;
                    let new = rustix::fs::openat(&dir, *name, flags, Mode::empty())?;
                    set_mode(&new, 0o755)?;
                    for dir in [&new, &self.root] {
                        rustix::fs::fsetxattr(dir, IMPLICIT_DIR, b"y", XattrFlags::empty())?;
                    }
                    new
                }
                // The component may be a symlink, which must be resolved from the layer's root.
                Err(Errno::NOTDIR | Errno::LOOP) => self.open(&parts[..=index])??,
                result => result?,
            };
        }
        Ok(dir)
    }

    /// Opens a directory of the layer. The outer error means that resolving the layer's paths takes too long.
    fn open(&mut self, parts: &[&[u8]]) -> io::Result<rustix::io::Result<OwnedFd>> {
        self.spend(parts.len() as u64)?;
        let path = path(parts);
        match open_in(&self.root, &path, ResolveFlags::NO_SYMLINKS) {
            Err(Errno::LOOP) => {
                self.spend(MAX_LINKS * self.longest_link)?;
                Ok(open_in(&self.root, &path, ResolveFlags::empty()))
            }
            result => Ok(result),
        }
    }

    fn spend(&mut self, steps: u64) -> io::Result<()> {
        self.steps += steps;
        if self.steps > self.limits.path_steps {
            return Err(invalid("the layer's directories are nested too deeply, or its links lead too far"));
        }
        Ok(())
    }

    /// Removes a non-directory, because a later entry replaces it.
    fn remove(&mut self, parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
        // The removed entry may be a symlink in the path of the cached directory.
        self.last_dir = None;
        Ok(rustix::fs::unlinkat(parent, name, AtFlags::empty())?)
    }

    fn set_dir_times(&mut self) -> io::Result<()> {
        for (path, times) in std::mem::take(&mut self.dir_times).iter().rev() {
            match self.open(&parts(path)?)? {
                Ok(dir) => rustix::fs::futimens(&dir, times)?,
                // A later entry replaced the directory.
                Err(Errno::NOENT | Errno::NOTDIR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

/// The kind of entry that already exists under a name.
#[derive(Clone, Copy)]
enum Existing {
    Dir,
    Whiteout,
    Other,
}

fn kind_of(parent: &OwnedFd, name: &[u8]) -> io::Result<Option<Existing>> {
    match rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
        Ok(found) => Ok(Some(match FileType::from_raw_mode(found.st_mode) {
            FileType::Directory => Existing::Dir,
            FileType::CharacterDevice if found.st_rdev == 0 => Existing::Whiteout,
            _ => Existing::Other,
        })),
        Err(Errno::NOENT) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Applies the whiteout `mark`, which hides files of lower layers. Files of this layer stay visible.
fn hide(parent: &OwnedFd, mark: &[u8]) -> io::Result<()> {
    if mark == OPAQUE {
        return make_opaque(parent);
    }
    let name = &mark[WHITEOUT.len()..];
    if mark.starts_with(AUFS) {
        return Ok(());
    }
    if matches!(name, b"" | b"." | b"..") {
        return Err(invalid("it removes no file"));
    }
    match kind_of(parent, name)? {
        None => whiteout(parent, name),
        Some(Existing::Dir) => {
            make_opaque(&rustix::fs::openat(parent, name, DIR | OFlags::NOFOLLOW, Mode::empty())?)
        }
        Some(_) => Ok(()),
    }
}

fn whiteout(parent: &OwnedFd, name: &[u8]) -> io::Result<()> {
    Ok(rustix::fs::mknodat(parent, name, FileType::CharacterDevice, Mode::empty(), Dev::default())?)
}

fn set_mode(dir: &OwnedFd, mode: u32) -> io::Result<()> {
    Ok(rustix::fs::fchmod(dir, Mode::from_raw_mode(mode))?)
}

fn make_opaque(dir: &OwnedFd) -> io::Result<()> {
    Ok(rustix::fs::fsetxattr(dir, OVERLAY_OPAQUE, b"y", XattrFlags::empty())?)
}

/// Opens a directory with the layer as root: neither links nor `..` escape it.
pub(crate) fn open_in(root: &OwnedFd, path: &[u8], more: ResolveFlags) -> rustix::io::Result<OwnedFd> {
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS | ResolveFlags::NO_XDEV | more;
    loop {
        match rustix::fs::openat2(root, path, DIR, Mode::empty(), resolve) {
            // Something was renamed on this host, and the kernel can't rule out that it was on the path.
            Err(Errno::AGAIN | Errno::INTR) => {}
            result => return result,
        }
    }
}

/// The components of a path below the layer's root.
fn parts(path: &[u8]) -> io::Result<Vec<&[u8]>> {
    let parts: Vec<_> =
        path.split(|byte| *byte == b'/').filter(|part| !matches!(*part, b"" | b".")).collect();
    if parts.contains(&b"..".as_slice()) {
        return Err(invalid("the path leads out of the layer"));
    }
    Ok(parts)
}

fn path(parts: &[&[u8]]) -> Vec<u8> {
    if parts.is_empty() { b".".to_vec() } else { parts.join(&b'/') }
}

/// The owner, mode, times and extended attributes of an archive's entry.
struct Attributes<'a> {
    owner: Uid,
    group: Gid,
    mode: Mode,
    times: Timestamps,
    records: &'a PaxRecords<'a>,
}

impl<'a> Attributes<'a> {
    fn of(header: &Header, records: &'a PaxRecords<'a>) -> io::Result<Self> {
        let id = |key: &str, field: &[u8], header_id: io::Result<u64>| {
            // npm leaves the field blank, which other tools read as root.
            let header_id = if field.iter().all(|byte| b"\0 ".contains(byte)) { Ok(0) } else { header_id };
            let id = records.text(key).and_then(|text| text.parse().ok()).map_or(header_id, Ok)?;
            u32::try_from(id)
                .ok()
                .filter(|id| *id != u32::MAX)
                .ok_or_else(|| invalid("its owner has no valid number"))
        };
        let seconds = Timespec { tv_sec: header.mtime()? as i64, tv_nsec: 0 };
        let time = records.text("mtime").and_then(parse_time).unwrap_or(seconds);
        Ok(Self {
            owner: Uid::from_raw(id("uid", &header.as_old().uid, header.uid())?),
            group: Gid::from_raw(id("gid", &header.as_old().gid, header.gid())?),
            mode: Mode::from_raw_mode(header.mode()? & 0o7777),
            times: Timestamps { last_access: time, last_modification: time },
            records,
        })
    }

    /// Applies all attributes except timestamps. The owner is set first, because changing it clears set-uid and
    /// capabilities.
    fn set(&self, file: &impl AsFd) -> io::Result<()> {
        rustix::fs::fchown(file, Some(self.owner), Some(self.group))?;
        rustix::fs::fchmod(file, self.mode)?;
        for (key, value) in &self.records.0 {
            let name = str::from_utf8(key).ok().and_then(|key| key.strip_prefix("SCHILY.xattr."));
            let Some(name) = name.filter(|name| is_harmless_attribute(name)) else { continue };
            match rustix::fs::fsetxattr(file, name, value, XattrFlags::empty()) {
                Err(Errno::OPNOTSUPP) => tracing::debug!(name, "the disk can't store an extended attribute"),
                result => result?,
            }
        }
        Ok(())
    }
}

/// Allows capabilities, ACLs and user attributes. Not `trusted.overlay.*`, with which a layer could show files of
/// another.
fn is_harmless_attribute(name: &str) -> bool {
    (name.starts_with("user.") && !name.starts_with("user.overlay."))
        || name.starts_with("system.posix_acl_")
        || name == "security.capability"
}

/// Parses a timestamp such as `1700000000.25`.
fn parse_time(text: &str) -> Option<Timespec> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let nanoseconds = format!("{fraction:0<9.9}").parse().ok()?;
    Some(Timespec { tv_sec: seconds.parse().ok()?, tv_nsec: nanoseconds })
}

/// Fails when the disk is nearly full, while the rest of the host can still work.
pub(crate) fn check_space(dir: &Path, limits: &Limits) -> io::Result<()> {
    let free = free_bytes(dir)?;
    if free >= limits.reserve_bytes {
        return Ok(());
    }
    let text = format!("the disk has only {free} bytes left, and {} are kept free", limits.reserve_bytes);
    Err(io::Error::new(io::ErrorKind::StorageFull, text))
}

fn about(name: &str, error: io::Error) -> io::Error {
    // Errors such as a missing file or denied access are the archive's fault, not the host's.
    let kind = match error.kind() {
        kind @ (io::ErrorKind::StorageFull
        | io::ErrorKind::QuotaExceeded
        | io::ErrorKind::ReadOnlyFilesystem) => kind,
        _ => io::ErrorKind::InvalidData,
    };
    io::Error::new(kind, format!("{name}: {error}"))
}
