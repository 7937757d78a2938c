//! Git's ignore rules: <https://git-scm.com/docs/gitignore>. The user's own file, `core.excludesFile`, is not read.

use std::{
    collections::HashSet,
    path::{Path, PathBuf},
};

use glob::{MatchOptions, Pattern};
use walkdir::{DirEntry, WalkDir};

/// The most paths that a warning names.
const MAX_NAMED: usize = 5;

pub struct Gitignore {
    dir: PathBuf,
    rules: Vec<IgnoreRule>,
}

struct IgnoreRule {
    pattern: Pattern,
    is_negated: bool,
    is_for_directories: bool,
}

impl Gitignore {
    /// The rules of the file in `dir`; none if there is no such file.
    pub fn read(dir: &Path) -> Self {
        Self::read_file(dir, ".gitignore")
    }

    /// As [`Gitignore::read`], for a file of another name.
    pub fn read_file(dir: &Path, name: &str) -> Self {
        Self::parse(dir, &String::from_utf8_lossy(&std::fs::read(dir.join(name)).unwrap_or_default()))
    }

    /// The rules that apply to `root` from its repository and the directories above it, the weakest first. None if they
    /// ignore `root` itself: it is then no part of that repository.
    pub fn above(root: &Path) -> Vec<Self> {
        let Some(top) = root.ancestors().find(|dir| dir.join(".git").exists()) else { return Vec::new() };
        let excluded = std::fs::read_to_string(git_dir(top).join("info/exclude")).unwrap_or_default();
        let mut all = vec![Self::parse(top, &excluded)];
        let mut dir = top.to_owned();
        for name in root.strip_prefix(top).into_iter().flatten() {
            all.push(Self::read(&dir));
            dir.push(name);
            if Self::any_ignores(&all, &dir, true) {
                return Vec::new();
            }
        }
        all
    }

    /// Whether `path` is ignored, by the last of `all` that has a rule for it.
    pub fn any_ignores(all: &[Self], path: &Path, is_dir: bool) -> bool {
        all.iter().rev().find_map(|rules| rules.ignores(path, is_dir)) == Some(true)
    }

    fn parse(dir: &Path, text: &str) -> Self {
        let text = text.trim_start_matches('\u{feff}');
        let lines = text.lines().map(str::trim_end).filter(|line| !line.is_empty() && !line.starts_with('#'));
        Self { dir: dir.to_owned(), rules: lines.filter_map(IgnoreRule::parse).collect() }
    }

    /// Whether `path` is ignored, by the last rule that matches it. `None` if none does.
    fn ignores(&self, path: &Path, is_dir: bool) -> Option<bool> {
        let path = path.strip_prefix(&self.dir).ok()?;
        let options = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
        let mut rules = self.rules.iter().rev().filter(|rule| is_dir || !rule.is_for_directories);
        rules.find(|rule| rule.pattern.matches_path_with(path, options)).map(|rule| !rule.is_negated)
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
    /// precedence over Git's, and the paths that those ignore cause no warning.
    pub fn find(root: &Path, overrides: &str, is_skipped: impl Fn(&Path) -> bool) -> Self {
        let own = Gitignore::read_file(root, overrides);
        // Those of the directories that lead to the current entry.
        let mut rules = Gitignore::above(root);
        let above = rules.len();
        let (mut paths, mut names) = (HashSet::new(), Vec::new());
        let is_kept = |entry: &DirEntry| {
            let (path, is_dir) = (entry.path(), entry.file_type().is_dir());
            rules.truncate(above + entry.depth());
            if entry.depth() > 0 {
                if is_skipped(path) {
                    return false;
                }
                let own_rule = own.ignores(path, is_dir);
                if own_rule.unwrap_or_else(|| Gitignore::any_ignores(&rules, path, is_dir)) {
                    let relative = path.strip_prefix(root).unwrap_or(path);
                    names.extend(own_rule.is_none().then(|| relative.display().to_string()));
                    paths.insert(path.to_owned());
                    return false;
                }
            }
            rules.extend(is_dir.then(|| Gitignore::read(path)));
            true
        };
        WalkDir::new(root).sort_by_file_name().into_iter().filter_entry(is_kept).for_each(drop);
        let warning = names.first().map(|first| {
            let more = if names.len() > MAX_NAMED { " and more" } else { "" };
            format!(
                "files that Git ignores are not deployed: {}{more}; to deploy one, add a line such as `!/{first}` to \
                 {overrides}",
                names[..names.len().min(MAX_NAMED)].join(", ")
            )
        });
        Self { paths, warning }
    }
}

/// The repository's `.git`. In a worktree or submodule, that is a file which leads to it.
fn git_dir(top: &Path) -> PathBuf {
    let read = |file: PathBuf| std::fs::read_to_string(file).unwrap_or_default();
    let dir = top.join(read(top.join(".git")).strip_prefix("gitdir:").map_or(".git", str::trim));
    dir.join(read(dir.join("commondir")).trim())
}

impl IgnoreRule {
    fn parse(line: &str) -> Option<Self> {
        let text = line.strip_prefix('!').unwrap_or(line).trim_end_matches('/');
        // A backslash escapes a first `#` or `!`.
        let text = text.strip_prefix('\\').unwrap_or(text).replace("[^", "[!");
        let text = text.split('/').map(single_stars).collect::<Vec<_>>().join("/");
        // A pattern without a slash applies at any depth.
        let pattern =
            if text.contains('/') { text.trim_start_matches('/').to_owned() } else { format!("**/{text}") };
        Some(Self {
            pattern: Pattern::new(&pattern).ok()?,
            is_negated: line.starts_with('!'),
            is_for_directories: line.ends_with('/'),
        })
    }
}

/// In Git, several stars are special only as a whole name. `glob` refuses them elsewhere.
fn single_stars(name: &str) -> String {
    let mut characters: Vec<_> = name.chars().collect();
    characters.dedup_by(|next, previous| name != "**" && *next == '*' && *previous == '*');
    characters.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_rule_that_matches_decides() {
        let rules = Gitignore::parse(Path::new("/p"), "# a.rs\n*.log\n!kept.log\n/dist\nout/\ndocs/*.html\n");
        let check = |path: &str, is_dir| rules.ignores(&Path::new("/p").join(path), is_dir);
        assert_eq!([check("a.log", false), check("x/y/a.log", false)], [Some(true); 2]);
        assert_eq!(check("x/kept.log", false), Some(false));
        assert_eq!([check("dist", true), check("x/dist", true)], [Some(true), None]);
        assert_eq!([check("x/out", true), check("x/out", false)], [Some(true), None]);
        assert_eq!([check("docs/a.html", false), check("docs/x/a.html", false)], [Some(true), None]);
    }

    #[test]
    fn the_repository_s_rules_apply_unless_they_ignore_the_whole_project() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().join("repository");
        for (name, text) in [
            (".git/info/exclude", "*.tmp"),
            ("../.gitignore", "*.rs"),
            (".gitignore", "*.log\n!kept.tmp\n/scratch"),
            ("apps/.gitignore", "!kept.log"),
        ] {
            std::fs::create_dir_all(top.join(name).parent().unwrap()).unwrap();
            std::fs::write(top.join(name), text).unwrap();
        }
        let ignored = |project: &str| {
            let (root, names) = (top.join(project), ["a.rs", "a.tmp", "kept.tmp", "a.log", "kept.log"]);
            let all = Gitignore::above(&root);
            names
                .into_iter()
                .filter(|name| Gitignore::any_ignores(&all, &root.join(name), false))
                .collect::<Vec<_>>()
        };
        assert_eq!(ignored("apps/shop"), ["a.tmp", "a.log"]);
        assert!(ignored("scratch/shop").is_empty());
    }
}
