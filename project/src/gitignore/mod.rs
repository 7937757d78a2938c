//! Git's ignore rules: <https://git-scm.com/docs/gitignore>.
//!
//! The crate `ignore` matches the patterns, so they also apply without Git, and outside a repository. A rule that cannot be
//! read is an error, because skipping it could publish a private file.

mod dialect; // Where Git's patterns differ from the crate's.
#[cfg(test)]
mod tests;

use std::{
    collections::HashSet,
    ffi::OsStr,
    io::ErrorKind,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, ensure};
use ignore::gitignore::{GitignoreBuilder, gitconfig_excludes_path};
use walkdir::WalkDir;

/// Maximum number of paths in a warning.
const MAX_NAMED: usize = 5;

/// The settings of Git that affect which files it ignores.
#[derive(Default)]
pub struct GitConfig {
    /// The user's own rules. A relative path starts at the top of the repository.
    excludes_file: Option<PathBuf>,
    ignores_case: bool,
}

/// The rules of one directory.
pub struct Gitignore {
    dir: PathBuf,
    /// In the crate's dialect.
    patterns: Vec<String>,
    matcher: ignore::gitignore::Gitignore,
}

impl GitConfig {
    /// Queries Git if it is installed: the crate reads neither the repository's configuration nor included files.
    fn read(dir: &Path) -> Self {
        let get = |kind: &str, key: &str| {
            let output =
                Command::new("git").args(["config", kind, "--get", key]).current_dir(dir).output().ok()?;
            output.status.success().then(|| OsStr::from_bytes(output.stdout.trim_ascii_end()).to_owned())
        };
        Self {
            excludes_file: get("--path", "core.excludesFile")
                .map(PathBuf::from)
                // A confined build cannot read the user's rules, and they are not meant for a stranger's project.
                .or_else(|| gitconfig_excludes_path().filter(|path| std::fs::File::open(path).is_ok())),
            ignores_case: get("--bool", "core.ignoreCase").is_some_and(|value| value == "true"),
        }
    }
}

impl Gitignore {
    /// The rules of `.gitignore` in `dir`, and of `info/exclude` if `dir` is the top of a repository.
    pub fn read(dir: &Path, config: &GitConfig) -> anyhow::Result<Self> {
        Self::build(dir, &[git_dir(dir).join("info/exclude"), dir.join(".gitignore")], config)
    }

    /// The rules of a file in `dir` that only has Git's syntax; none if there is no such file.
    pub fn read_file(dir: &Path, name: &str) -> anyhow::Result<Self> {
        let path = dir.join(name);
        ensure!(
            path.exists() || !path.is_symlink(),
            "{} is a broken link: correct or remove it",
            path.display()
        );
        Self::build(dir, &[path], &GitConfig::default())
    }

    /// The rules with the [`Gitignore::patterns`] of others, for relative paths.
    pub fn of_patterns(patterns: &[String]) -> anyhow::Result<Self> {
        let mut builder = GitignoreBuilder::new(".");
        for pattern in patterns {
            builder.add_line(None, pattern)?;
        }
        Ok(Self { dir: PathBuf::new(), patterns: patterns.to_vec(), matcher: builder.build()? })
    }

    pub fn patterns(&self) -> &[String] {
        &self.patterns
    }

    /// The user's rules, and those of the directories above `root`, the weakest first. They begin at the top of the
    /// repository, or else at `project`. Directories that ignore `root` as a whole do not count, since the user has chosen it.
    pub fn above(root: &Path, project: &Path, config: &GitConfig) -> anyhow::Result<Vec<Self>> {
        let user_rules = |top: &Path| {
            Self::build(top, config.excludes_file.as_ref().map(|file| top.join(file)).as_slice(), config)
        };
        let repository = root.ancestors().find(|dir| dir.join(".git").exists());
        'tops: for top in repository.into_iter().chain([project]) {
            let Ok(names) = root.strip_prefix(top) else { continue };
            let (mut all, mut dir) = (vec![user_rules(top)?], top.to_owned());
            for name in names {
                all.push(Self::read(&dir, config)?);
                dir.push(name);
                if Self::any_ignores(&all, &dir, true) {
                    continue 'tops;
                }
            }
            if root == top || !Self::ignore_all_in(&all, root) {
                return Ok(all);
            }
        }
        Ok(vec![user_rules(root)?])
    }

    /// Whether `path` is ignored, by the last of `all` that has a rule for it.
    pub fn any_ignores(all: &[Self], path: &Path, is_dir: bool) -> bool {
        all.iter().rev().find_map(|rules| rules.ignores(path, is_dir)) == Some(true)
    }

    /// Drops the rules of the directories that a walk has left on its way to `path`.
    pub fn keep_those_above(all: &mut Vec<Self>, path: &Path) {
        all.retain(|rules| path.starts_with(&rules.dir));
    }

    /// Whether `all` leave only hidden files in `dir`, as `dist/*` does.
    fn ignore_all_in(all: &[Self], dir: &Path) -> bool {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        let mut paths =
            entries.filter(|entry| !entry.file_name().as_bytes().starts_with(b".")).map(|entry| entry.path());
        // The made-up name tells a rule for every file from rules that happen to match those that exist.
        Self::any_ignores(all, &dir.join("any file"), false)
            && paths.all(|path| Self::any_ignores(all, &path, path.is_dir()))
    }

    fn build(dir: &Path, files: &[PathBuf], config: &GitConfig) -> anyhow::Result<Self> {
        let mut builder = GitignoreBuilder::new(".");
        builder.case_insensitive(config.ignores_case)?;
        let mut patterns = Vec::new();
        for file in files {
            let bytes = match std::fs::read(file) {
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::IsADirectory
                    ) =>
                {
                    continue;
                }
                read => read.with_context(|| format!("cannot read {}", file.display()))?,
            };
            let (text, ..) = encoding_rs::UTF_8.decode(&bytes);
            ensure!(
                !text.contains('\0'),
                "cannot use {}, which is partly UTF-16, or no text: save it as UTF-8",
                file.display()
            );
            for (index, line) in text.lines().enumerate().filter(|(_, line)| !line.starts_with('#')) {
                let context = || format!("cannot use line {} of {}", index + 1, file.display());
                if let Some(pattern) = dialect::adapt(line).with_context(context)? {
                    builder.add_line(None, &pattern).with_context(context)?;
                    patterns.push(pattern);
                }
            }
        }
        let matcher =
            builder.build().with_context(|| format!("cannot use the ignore rules of {}", dir.display()))?;
        Ok(Self { dir: dir.to_owned(), patterns, matcher })
    }

    /// Whether `path` is ignored, by the last rule that matches it. `None` if none does.
    pub fn ignores(&self, path: &Path, is_dir: bool) -> Option<bool> {
        // Bytes that are not UTF-8 are replaced as they were in the patterns.
        let relative = path.strip_prefix(&self.dir).ok()?.to_string_lossy();
        let matched = self.matcher.matched(&*relative, is_dir);
        (!matched.is_none()).then(|| matched.is_ignore())
    }
}

/// The files and directories of a project that Git ignores. They often have credentials.
pub struct IgnoredFiles {
    /// Canonical, and without the content of ignored directories.
    pub paths: HashSet<PathBuf>,
    /// Names them, and says how to deploy them.
    pub warning: Option<String>,
}

impl IgnoredFiles {
    /// Searches the canonical `root`, apart from the paths for which `is_skipped`. The rules in its file `overrides` take
    /// precedence over Git's, and the paths that those ignore cause no warning. An ignored file or directory for
    /// which `is_exempt` counts as not ignored, with all its content.
    pub fn find(
        root: &Path,
        project: &Path,
        overrides: &str,
        is_skipped: impl Fn(&Path) -> bool,
        mut is_exempt: impl FnMut(&Path) -> bool,
    ) -> anyhow::Result<Self> {
        let (own, config) = (Gitignore::read_file(root, overrides)?, GitConfig::read(root));
        let mut rules = Gitignore::above(root, project, &config)?;
        rules.push(Gitignore::read(root, &config)?);
        let (mut paths, mut names) = (HashSet::new(), Vec::new());
        let walk = WalkDir::new(root).min_depth(1).sort_by_file_name();
        let mut entries = walk.into_iter().filter_entry(|entry| !is_skipped(entry.path()));
        while let Some(entry) = entries.next() {
            let entry = entry.with_context(|| format!("cannot read the files of {}", root.display()))?;
            let (path, is_dir) = (entry.path(), entry.file_type().is_dir());
            Gitignore::keep_those_above(&mut rules, path);
            let own_rule = own.ignores(path, is_dir);
            if own_rule.unwrap_or_else(|| Gitignore::any_ignores(&rules, path, is_dir)) {
                if !is_exempt(path) {
                    let relative = path.strip_prefix(root)?;
                    names.extend(own_rule.is_none().then(|| relative.display().to_string()));
                    paths.insert(path.to_owned());
                }
                if is_dir {
                    entries.skip_current_dir();
                }
            } else if is_dir {
                rules.push(Gitignore::read(path, &config)?);
            }
        }
        let warning = names.first().map(|first: &String| {
            let first = glob::Pattern::escape(first);
            let more = if names.len() > MAX_NAMED { " and more" } else { "" };
            format!(
                "files that Git ignores are not deployed: {}{more}; to deploy one, add a line such as `!/{first}` to \
                 {overrides}",
                names[..names.len().min(MAX_NAMED)].join(", ")
            )
        });
        Ok(Self { paths, warning })
    }
}

/// The repository's `.git`. In a worktree or submodule, that is a file which leads to it.
fn git_dir(top: &Path) -> PathBuf {
    let read = |file: PathBuf| std::fs::read_to_string(file).unwrap_or_default();
    let dir = top.join(read(top.join(".git")).strip_prefix("gitdir:").map_or(".git", str::trim));
    dir.join(read(dir.join("commondir")).trim())
}
