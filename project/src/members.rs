//! A directory whose `naru.toml` lists several projects as its `members`. A member may have members itself.

use std::path::{Path, PathBuf};

use crate::{
    build::git,
    manifest::naru_toml::{FILE_NAME, ProjectFile},
    needs::Source,
};

/// One project of several.
pub struct Member {
    pub name: String,
    /// It begins with the directory that the user has named.
    pub dir: PathBuf,
    pub source: Source,
}

impl Member {
    /// The names of the queues that it handles, as its files have them before a build.
    pub fn queues(&self) -> impl Iterator<Item = &str> {
        let queues = self.source.plan().and_then(|plan| plan.file()?.queues.as_ref());
        queues.into_iter().flatten().map(|queue| queue.name.as_str())
    }
}

#[derive(Debug, thiserror::Error)]
pub enum MembersError {
    #[error("{file}: the member {member} {problem}")]
    Member { file: String, member: String, problem: &'static str },
    #[error("the members {} and {} are both called {name}: give one another `name` in its {FILE_NAME}", .dirs[0].display(), .dirs[1].display())]
    SameName { name: String, dirs: [PathBuf; 2] },
}

/// The projects that `path` lists, in their order. `None` if it is anything but a directory with members.
///
/// # Errors
/// If a member is no project or is wrong, leads back to a list that has it, or has the name of another.
pub fn open_members(path: &Path, environment: Option<&str>) -> anyhow::Result<Option<Vec<Member>>> {
    let dir = dir_of(path);
    let Some(listed) = listed_in(dir)? else { return Ok(None) };
    let mut members = Vec::new();
    add(dir, &listed, environment, &mut vec![dir.canonicalize()?], &mut members)?;
    Ok(Some(members))
}

/// The commit of the repository that has the list of members at `path`. A member may be in another one.
pub async fn commit_of_members(path: &Path) -> Option<String> {
    git::head(dir_of(path)).await
}

fn dir_of(path: &Path) -> &Path {
    let dir = if path.ends_with(FILE_NAME) { path.parent().unwrap_or(path) } else { path };
    if dir.as_os_str().is_empty() { Path::new(".") } else { dir }
}

/// Whether the `naru.toml` in `dir` lists members.
pub fn has_members(dir: &Path) -> bool {
    listed_in(dir).is_ok_and(|listed| listed.is_some())
}

fn listed_in(dir: &Path) -> anyhow::Result<Option<Vec<String>>> {
    if !dir.is_dir() {
        return Ok(None);
    }
    Ok(ProjectFile::read(dir, None)?.and_then(|file| file.members))
}

/// `lists` has the canonical directories of the lists that have led here.
fn add(
    dir: &Path,
    listed: &[String],
    environment: Option<&str>,
    lists: &mut Vec<PathBuf>,
    members: &mut Vec<Member>,
) -> anyhow::Result<()> {
    for entry in listed {
        let path = dir.strip_prefix(".").unwrap_or(dir).join(entry);
        let error = |problem| MembersError::Member {
            file: dir.join(FILE_NAME).display().to_string(),
            member: entry.clone(),
            problem,
        };
        let canonical = path.canonicalize().ok().filter(|path| path.is_dir());
        let canonical =
            canonical.ok_or_else(|| error("is no directory: name each by its path from this file"))?;
        if lists.contains(&canonical) {
            return Err(
                error("leads back to a list that has it, so the members form a cycle: remove it").into()
            );
        }
        if let Some(inner) = listed_in(&path)? {
            lists.push(canonical);
            add(&path, &inner, environment, lists, members)?;
            lists.pop();
            continue;
        }
        let open = || {
            let source = Source::open_for(&path.to_string_lossy(), environment)?;
            let plan = source.plan().ok_or_else(|| error("is no project: remove it"))?;
            plan.check_name()?;
            anyhow::Ok((plan.name(), source))
        };
        let (name, source) =
            open().map_err(|error| error.context(format!("cannot use the member {}", path.display())))?;
        if let Some(other) = members.iter().find(|other| other.name == name) {
            return Err(MembersError::SameName { name, dirs: [other.dir.clone(), path] }.into());
        }
        members.push(Member { name, dir: path, source });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// The names of the members, or the error. The directories `a`, `b` and `more/c` have a site each.
    fn open(files: &[(&str, &str)]) -> Result<Vec<String>, String> {
        let top = tempfile::tempdir().unwrap();
        for dir in ["a", "b", "more/c"] {
            fs::create_dir_all(top.path().join(dir)).unwrap();
            fs::write(top.path().join(dir).join("index.html"), "").unwrap();
        }
        for (dir, text) in files {
            fs::write(top.path().join(dir).join(FILE_NAME), text).unwrap();
        }
        let members = open_members(top.path(), None).map_err(|error| format!("{error:#}"))?;
        Ok(members.into_iter().flatten().map(|member| member.name).collect())
    }

    #[test]
    fn lists_are_flattened_in_their_order() {
        let files = [(".", "members = ['b', 'more', 'a']"), ("more", "members = ['c']")];
        assert_eq!(open(&files).unwrap(), ["b", "c", "a"]);
    }

    #[test]
    fn a_wrong_list_is_refused_with_its_cause() {
        let cases: [(&[(&str, &str)], &str); 7] = [
            (&[(".", "members = ['a', 'b']"), ("b", "name = 'a'")], "are both called a"),
            (&[(".", "members = ['a', './a']")], "are both called a"),
            (&[(".", "members = ['more']"), ("more", "members = ['c', '..']")], "form a cycle"),
            (&[(".", "members = ['.']")], "form a cycle"),
            (&[(".", "members = ['absent']")], "the member absent is no directory"),
            (&[(".", "members = []")], "at least one"),
            (&[(".", "members = ['a']\nhosts = ['a.org']")], "move `hosts`"),
        ];
        for (files, expected) in cases {
            let error = open(files).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
