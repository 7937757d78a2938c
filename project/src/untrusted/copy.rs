//! Copies a stranger's project, without the files by which it could steer our tools.

use std::{fs, os::unix::fs::symlink, path::Path};

use anyhow::{Context as _, bail, ensure};
use walkdir::WalkDir;

const MAX_ENTRIES: usize = 100_000;
const MAX_BYTES: u64 = 1 << 30;
/// The results of earlier builds, and a repository's configuration.
const LEFT_OUT: [&str; 2] = [".naru", ".git"];

/// Copies the canonical `dir` to the new directory `target`.
pub fn project(dir: &Path, target: &Path) -> anyhow::Result<()> {
    // The copy is the top of a repository, so that no rules or projects are looked for above it.
    fs::create_dir_all(target.join(".git")).with_context(|| format!("cannot create {}", target.display()))?;
    let walk = WalkDir::new(dir).min_depth(1).into_iter();
    let mut bytes = 0_u64;
    for (count, entry) in
        walk.filter_entry(|entry| LEFT_OUT.iter().all(|name| entry.file_name() != *name)).enumerate()
    {
        let entry = entry?;
        let (path, kind) = (entry.path(), entry.file_type());
        let relative = path.strip_prefix(dir)?;
        bytes = bytes.saturating_add(entry.metadata()?.len());
        ensure!(
            count < MAX_ENTRIES && bytes <= MAX_BYTES,
            "it has more than {MAX_ENTRIES} files or {} GiB: leave some out",
            MAX_BYTES >> 30
        );
        let copy = target.join(relative);
        let copied = if kind.is_dir() {
            fs::create_dir(copy)
        } else if kind.is_file() {
            fs::copy(path, copy).map(drop)
        } else if kind.is_symlink()
            && let Ok(real) = path.canonicalize()
            && let Ok(inside) = real.strip_prefix(dir)
        {
            // The link's own text may pass through what is left out, and so lead elsewhere in the copy.
            symlink(target.join(inside), copy)
        } else {
            bail!("{} is neither a file nor a link to one in the directory: remove it", relative.display());
        };
        copied.with_context(|| format!("cannot copy {}", relative.display()))?;
    }
    Ok(())
}
