//! The places where builds leave their results.

use std::{
    fmt,
    fs::{self, File, TryLockError},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context as _;
use walkdir::WalkDir;

use crate::manifest::naru_toml::FILE_NAME;

/// A lock is polled, because a thread that waits for it could not be cancelled.
const LOCK_INTERVAL: Duration = Duration::from_millis(200);

/// The result of a build does not exist.
#[derive(Debug)]
pub struct MissingOutput(pub PathBuf);

impl fmt::Display for MissingOutput {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} does not exist", self.0.display())
    }
}

impl std::error::Error for MissingOutput {}

/// Returns `path`, a file or directory that a build writes.
///
/// # Errors
/// [`MissingOutput`], to which the project adds the next step.
pub fn require(path: PathBuf) -> anyhow::Result<PathBuf> {
    if path.exists() { Ok(path) } else { Err(MissingOutput(path).into()) }
}

/// Rewords a [`MissingOutput`] after the command `line` has succeeded in `dir`.
pub fn unwritten(error: anyhow::Error, line: &str, dir: &Path) -> anyhow::Error {
    let Some(MissingOutput(path)) = error.downcast_ref() else { return error };
    anyhow::anyhow!(
        "`{line}` wrote no {}: name its file as `output` under [build] in {FILE_NAME}, or a directory of static files as `assets`",
        path.strip_prefix(dir).unwrap_or(path).display()
    )
}

/// The directory for a kind's own results in the project `dir`. Git and `naru dev` ignore it.
pub fn build_dir(dir: &Path) -> PathBuf {
    dir.join(".naru/build")
}

/// Creates and returns [`build_dir`].
pub fn create_build_dir(dir: &Path) -> anyhow::Result<PathBuf> {
    let build_dir = build_dir(dir);
    let created =
        fs::create_dir_all(&build_dir).and_then(|()| fs::write(build_dir.join(".gitignore"), "*\n"));
    created.with_context(|| format!("cannot write {}", build_dir.display()))?;
    Ok(build_dir)
}

/// Makes `target` in the [`build_dir`] a copy of a file or directory in the user's cache, whose path names its content. So the
/// result of a build is whole on another host.
pub fn keep(source: &Path, target: &Path) -> anyhow::Result<()> {
    let (record, origin) = (target.with_added_extension("origin"), source.as_os_str().as_encoded_bytes());
    if target.exists() && fs::read(&record).is_ok_and(|recorded| recorded == origin) {
        return Ok(());
    }
    _ = (fs::remove_file(&record), fs::remove_file(target), fs::remove_dir_all(target));
    let copy = || {
        for entry in WalkDir::new(source) {
            let entry = entry?;
            let copy: PathBuf = target.iter().chain(entry.path().strip_prefix(source)?).collect();
            if entry.file_type().is_dir() {
                fs::create_dir(copy)?;
            } else if fs::hard_link(entry.path(), &copy).is_err() {
                fs::copy(entry.path(), copy)?;
            }
        }
        anyhow::Ok(fs::write(&record, origin)?)
    };
    copy().with_context(|| format!("cannot write {}", target.display()))
}

/// Locks `file` until it is closed. Says once on stderr that it waits for another process, which builds `subject`.
pub async fn lock(file: File, subject: &str) -> std::io::Result<File> {
    let mut has_waited = false;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::Error(error)) => return Err(error),
            Err(TryLockError::WouldBlock) => {}
        }
        if !std::mem::replace(&mut has_waited, true) {
            eprintln!("naru: waiting for another process, which builds {subject}");
        }
        tokio::time::sleep(LOCK_INTERVAL).await;
    }
}
