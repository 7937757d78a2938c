//! The settings file of a data directory, with which `naru up`, `naru server` and `naru node` resume as they were last started.
//!
//! Its keys are the long names of the flags, and its values are text as on a command line.
//!
//! **Invariant:** only a start that holds the directory's lock, and has succeeded, changes the file.
//! Not here: which keys exist, and how they combine with the given flags (`cli`).
//!
//! A node in `nodes/` of a server's data directory shares that file, unless another node there does so already. Paths are saved as
//! absolute ones, and a relative path in the file begins at the file's directory.

mod file;

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use naru_client::cluster;
use naru_terminal::output;

use crate::node_dir;
use file::Changes;
pub(crate) use file::twin;
pub use file::{Entry, FILE_NAME};

/// The settings of one start. The default has no file, as for a temporary cluster.
#[derive(Debug, Default)]
pub struct Settings {
    path: Option<PathBuf>,
    entries: Vec<Entry>,
    /// The settings that came from the file, as `KEY=VALUE`, until they are reported.
    taken: Vec<String>,
    /// The keys that have no effect with this command.
    ignored: Vec<String>,
    changes: Changes,
}

/// The directory with the settings file of `naru up` and `naru server`. `None` if they have no data directory.
pub fn dir_of_cluster(data_dir: Option<PathBuf>) -> Option<PathBuf> {
    std::path::absolute(data_dir.or_else(|| cluster::default_data_dir().ok())?).ok()
}

/// The directory with the settings file of `naru node`, which may be that of its cluster. `None` if it has no data directory.
pub fn dir_of_node(data_dir: Option<PathBuf>, name: Option<&str>) -> Option<PathBuf> {
    let dir = node_dir::choose(data_dir, name).ok()?;
    Some(node_dir::settings_dir(&dir).to_owned())
}

/// The file that the setting `key` of the data directory `dir` names.
pub(crate) fn saved_path(dir: &Path, key: &str) -> anyhow::Result<Option<PathBuf>> {
    Ok(Settings::open(dir)?.stored(key).first().map(|value| dir.join(value)))
}

impl Settings {
    /// Reads the file of the directory `dir`, which need not exist.
    pub fn open(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join(FILE_NAME);
        let entries = file::parse(&file::read(&path)?, &path)?;
        Ok(Self { path: Some(path), entries, ..Self::default() })
    }

    /// The file's entries, in the order of their lines.
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Records that this start uses `entry`, for [`Self::summary`].
    pub fn mark_taken(&mut self, entry: &Entry) {
        self.taken.push(format!("{}={}", entry.key, entry.values.join(",")));
    }

    /// Records that `entry` has no effect with this command, for [`Self::summary`].
    pub fn mark_ignored(&mut self, entry: &Entry) {
        self.ignored.push(entry.key.clone());
    }

    /// The values of `key` in the file, also if a flag overrides them.
    pub(crate) fn stored(&self, key: &str) -> &[String] {
        self.entries.iter().find(|entry| entry.key == key).map_or(&[], |entry| entry.values.as_slice())
    }

    /// Has [`Self::save`] store a value as if its flag had been given.
    pub fn set(&mut self, key: &str, value: impl ToString) {
        self.changes.insert(key.to_owned(), Some(file::to_toml(&[value.to_string()], false)));
    }

    /// As [`Self::set`], for a flag that may be repeated.
    pub fn set_list(&mut self, key: &str, values: &[String]) {
        self.changes.insert(key.to_owned(), Some(file::to_toml(values, true)));
    }

    /// Has [`Self::save`] delete the line of `key`.
    pub fn remove(&mut self, key: &str) {
        self.changes.insert(key.to_owned(), None);
    }

    /// Says which settings came from the file, and stores the given ones. Call it when the start has succeeded, with the
    /// directory's lock. Returns whether the file has them: a start on a full disk only warns.
    pub fn save(&mut self) -> bool {
        let Some(path) = self.path.clone() else { return false };
        if let Some(summary) = self.summary() {
            eprintln!("naru: {summary}");
        }
        (self.taken, self.ignored) = (Vec::new(), Vec::new());
        let saved = file::update(&path, &std::mem::take(&mut self.changes));
        if let Err(error) = &saved {
            tracing::warn!(
                error = output::sentence(error),
                "the next start needs the flags of this one again"
            );
        }
        saved.is_ok()
    }

    /// Adds the settings from the file to the error of a start, since the user may not remember them.
    pub(crate) fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        match self.summary() {
            Some(summary) if !self.taken.is_empty() => anyhow!("{} ({summary})", output::sentence(&error)),
            _ => error,
        }
    }

    /// Says which settings came from the file, and which have no effect. `None` if there are neither.
    pub fn summary(&self) -> Option<String> {
        let path = self.path.as_ref().filter(|_| !self.taken.is_empty() || !self.ignored.is_empty())?;
        let taken = if self.taken.is_empty() { "none".to_owned() } else { self.taken.join(" ") };
        let ignored =
            (!self.ignored.is_empty()).then(|| format!("; this command has no {}", self.ignored.join(", ")));
        Some(format!("settings from {}: {taken}{}", path.display(), ignored.unwrap_or_default()))
    }
}
