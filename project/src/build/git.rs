//! Finds the commit of a project, for an application's history.

use std::path::Path;

use super::toolchain::query;

/// The short hash of `HEAD`, with `-dirty` if files in `dir` differ from it, or tracked ones elsewhere, which a build may read.
/// `None` without Git or a repository.
pub async fn commit(dir: &Path) -> Option<String> {
    let (hash, mut changes) = (head(dir).await?, String::new());
    for scope in [".", "--untracked-files=no"] {
        // The repository's configuration could name any program as the monitor.
        let status = ["-c", "core.fsmonitor=false", "--no-optional-locks", "status", "--porcelain", scope];
        changes += &query(dir, "git", &status).await?;
    }
    Some(if changes.is_empty() { hash } else { hash + "-dirty" })
}

/// The short hash of `HEAD`.
pub async fn head(dir: &Path) -> Option<String> {
    Some(query(dir, "git", &["rev-parse", "--short", "HEAD"]).await?.trim().to_owned())
}
