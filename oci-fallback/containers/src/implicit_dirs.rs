//! Gives directories that a layer only implies the owner and mode that they have in the layers below.
//!
//! An archive may have `app/file` without `app/`. Overlayfs shows the attributes of the topmost directory, which
//! unpacking had to invent. Images share layers, so the attributes are corrected in each container's own files.

use std::{collections::BTreeSet, ffi::CStr, io, os::fd::OwnedFd};

use naru_files::IMPLICIT_DIR;
use rustix::{
    fs::{Dir, FileType, Gid, Mode, OFlags, Uid},
    io::Errno,
};

/// The maximum directory depth. Each level keeps a file open for each layer.
const MAX_DEPTH: usize = 64;
/// The maximum number of entries read and directories opened for one container. This many take a few seconds.
const MAX_STEPS: usize = 1_000_000;
/// The steps charged for a changed directory. Each takes 8 kB of disk, so all of them take 40 MB at most.
const CHANGE_STEPS: usize = 200;

/// Makes implicit directories inherit their attributes from lower layers. `root` is the mounted overlay of `layers`,
/// which are listed topmost first.
pub(crate) fn inherit(root: &OwnedFd, layers: &[OwnedFd]) -> io::Result<()> {
    let layer = |root: &OwnedFd| Ok(Layer { has_implicit: has(root, IMPLICIT_DIR), dir: root.try_clone()? });
    visit(root, &layers.iter().map(layer).collect::<io::Result<Vec<_>>>()?, 0, &mut 0)
}

/// A layer's contribution to a merged directory.
struct Layer {
    dir: OwnedFd,
    /// Whether any directory of the whole layer is implicit.
    has_implicit: bool,
}

fn visit(merged: &OwnedFd, layers: &[Layer], depth: usize, steps: &mut usize) -> io::Result<()> {
    let mut names = BTreeSet::new();
    // The lowest layer has nothing to inherit.
    for layer in layers.iter().rev().skip(1).filter(|layer| layer.has_implicit) {
        for entry in Dir::read_from(&layer.dir)? {
            spend(steps, 1)?;
            let entry = entry?;
            let may_be_dir = matches!(entry.file_type(), FileType::Directory | FileType::Unknown);
            if may_be_dir && ![c".", c".."].contains(&entry.file_name()) {
                names.insert(entry.file_name().to_owned());
            }
        }
    }
    for name in names {
        spend(steps, layers.len())?;
        let below = visible(layers, &name)?;
        if below.len() < 2 {
            continue;
        }
        let dir = open(merged, &name)?;
        if let Some(index @ 1..) = below.iter().position(|layer| !has(&layer.dir, IMPLICIT_DIR)) {
            copy_owner_and_mode(&below[index].dir, &dir, steps)?;
        }
        if depth < MAX_DEPTH {
            visit(&dir, &below, depth + 1, steps)?;
        }
    }
    Ok(())
}

/// The directories that overlayfs merges under `name`.
fn visible(layers: &[Layer], name: &CStr) -> io::Result<Vec<Layer>> {
    let mut found = Vec::new();
    for layer in layers {
        let dir = match open(&layer.dir, name) {
            Ok(dir) => dir,
            Err(Errno::NOENT) => continue,
            Err(Errno::NOTDIR | Errno::LOOP) => break, // A non-directory hides the layers below.
            Err(error) => return Err(error.into()),
        };
        let is_opaque = has(&dir, "trusted.overlay.opaque");
        found.push(Layer { dir, ..*layer });
        if is_opaque {
            break;
        }
    }
    Ok(found)
}

fn copy_owner_and_mode(from: &OwnedFd, to: &OwnedFd, steps: &mut usize) -> io::Result<()> {
    let (wanted, now) = (rustix::fs::fstat(from)?, rustix::fs::fstat(to)?);
    // Any change causes a copy-up of the directory.
    if (wanted.st_uid, wanted.st_gid, wanted.st_mode) != (now.st_uid, now.st_gid, now.st_mode) {
        spend(steps, CHANGE_STEPS)?;
        rustix::fs::fchown(to, Some(Uid::from_raw(wanted.st_uid)), Some(Gid::from_raw(wanted.st_gid)))?;
        rustix::fs::fchmod(to, Mode::from_raw_mode(wanted.st_mode))?;
    }
    Ok(())
}

fn open(parent: &OwnedFd, name: &CStr) -> Result<OwnedFd, Errno> {
    rustix::fs::openat(parent, name, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
}

fn has(dir: &OwnedFd, attribute: &str) -> bool {
    rustix::fs::fgetxattr(dir, attribute, &mut [0; 1]).is_ok()
}

fn spend(steps: &mut usize, more: usize) -> io::Result<()> {
    *steps += more;
    if *steps > MAX_STEPS {
        return Err(io::Error::other("too many files are in layers that do not list their directories"));
    }
    Ok(())
}
