//! Notices when a project's source files change.
//!
//! Files are polled, because notifications get lost when an editor or a build replaces a directory, and on network file
//! systems.

use std::{
    collections::BTreeMap,
    fs::Metadata,
    hash::{DefaultHasher, Hasher as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::ensure;

use super::watched::Watched;

/// The least time between scans. Large projects are scanned for at most a tenth of the time.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long changed files must stay the same, so that they are completely written.
const SETTLE_TIME: Duration = Duration::from_millis(30);
const MAX_FILES: usize = 20_000;
/// The largest file whose content is compared, in bytes.
const MAX_COMPARED: u64 = 16 << 20;

#[derive(Default)]
pub struct Sources {
    watched: Arc<Watched>,
    files: Arc<Files>,
}

type Files = BTreeMap<PathBuf, FileVersion>;

#[derive(Debug, Clone, PartialEq, Eq)]
struct FileVersion {
    stamp: Stamp,
    /// A hash of the content. `None` if the file is large or cannot be read.
    content: Option<u64>,
}

/// A file's identity and modification time, which change when it is replaced or written.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    size: u64,
    modified: (i64, i64),
}

impl Sources {
    /// Watches these files from now on. If they are others than before, their current state counts as unchanged.
    pub async fn watch(&mut self, watched: Watched) -> anyhow::Result<()> {
        if *self.watched != watched {
            let mut next = Self { watched: Arc::new(watched), files: self.files.clone() };
            next.files = Arc::new(next.scan().await?);
            *self = next;
        }
        Ok(())
    }

    /// Waits until the files differ from those of the last call.
    ///
    /// Between two calls, only other content counts: a build that writes the same files again must not start the next
    /// one. During a call, saving an unchanged file counts, too, so that a build can be retried.
    pub async fn changed(&mut self) -> anyhow::Result<()> {
        let mut files = self.scan().await?;
        if has_same_content(&files, &self.files) {
            self.files = Arc::new(files.clone());
        }
        let mut interval = POLL_INTERVAL;
        // A single file is missing for a moment while a compiler replaces it.
        while files == *self.files || files.is_empty() {
            tokio::time::sleep(interval).await;
            let started = Instant::now();
            files = self.scan().await?;
            interval = POLL_INTERVAL.max(started.elapsed() * 10);
        }
        while files != *self.files {
            self.files = Arc::new(files);
            tokio::time::sleep(SETTLE_TIME).await;
            files = self.scan().await?;
        }
        Ok(())
    }

    async fn scan(&self) -> anyhow::Result<Files> {
        let (watched, known) = (self.watched.clone(), self.files.clone());
        tokio::task::spawn_blocking(move || scan(&watched, &known)).await?
    }
}

fn scan(watched: &Watched, known: &Files) -> anyhow::Result<Files> {
    let mut files = Files::new();
    // Each build writes to the command's own output, which may be a file of the project, or lead to one through `tee`.
    let identity = |metadata: &Metadata| (metadata.dev(), metadata.ino());
    let outputs =
        ["/dev/stdout", "/dev/stderr"].map(|path| Path::new(path).metadata().ok().as_ref().map(identity));
    for path in watched.paths() {
        let Some(metadata) = path.metadata().ok().filter(Metadata::is_file) else { continue };
        if outputs.contains(&Some(identity(&metadata)))
            || path.extension().is_some_and(|extension| extension == "log")
        {
            continue;
        }
        let modified = (metadata.mtime(), metadata.mtime_nsec());
        let stamp = Stamp { inode: metadata.ino(), size: metadata.len(), modified };
        let version = known.get(&path).filter(|version| version.stamp == stamp).cloned();
        let version = version.unwrap_or_else(|| FileVersion { content: hash(&path, stamp.size), stamp });
        files.insert(path, version);
        ensure!(
            files.len() <= MAX_FILES,
            "the project has more than {MAX_FILES} files to watch: name its source code in build.watch, or the rest in .gitignore"
        );
    }
    Ok(files)
}

fn hash(file: &Path, size: u64) -> Option<u64> {
    let bytes = (size <= MAX_COMPARED).then(|| std::fs::read(file).ok())??;
    let mut hasher = DefaultHasher::new();
    hasher.write(&bytes);
    Some(hasher.finish())
}

fn has_same_content(new: &Files, old: &Files) -> bool {
    let is_same = |(new, old): (&FileVersion, &FileVersion)| {
        new.stamp == old.stamp || (new.content.is_some() && new.content == old.content)
    };
    new.keys().eq(old.keys()) && new.values().zip(old.values()).all(is_same)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(dir: &Path, name: &str, text: &str) {
        let file = dir.join(name);
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        // As editors do. The inode changes, even if the clock has not.
        std::fs::write(dir.join(".new"), text).unwrap();
        std::fs::rename(dir.join(".new"), file).unwrap();
    }

    #[tokio::test]
    async fn a_build_that_writes_the_same_file_again_starts_no_other() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), "generated.js", "one");
        let (mut sources, mut watched) = (Sources::default(), Watched::default());
        watched.add(dir.path());
        sources.watch(watched).await.unwrap();
        write(dir.path(), "generated.js", "one");
        write(dir.path(), "dev.log", "naru: building");
        assert!(tokio::time::timeout(POLL_INTERVAL * 3, sources.changed()).await.is_err());
        // An edit during a build is not lost.
        write(dir.path(), "generated.js", "two");
        tokio::time::timeout(Duration::from_secs(30), sources.changed()).await.unwrap().unwrap();
    }
}
