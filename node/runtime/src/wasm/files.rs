//! The files of a container apart from its volumes: a root directory, and directories for single files that are
//! mounted.
//!
//! Programs expect to be able to write to `/tmp` and to their working directory. In Kubernetes they can, and the files
//! last as long as the container runs. So a command gets a directory at `/`, with the other mounts over it.
//! So does a service whose image has files. They are copied there, or linked if the root directory is read-only.
//! Unlike an overlay, a copy needs no root. See `shared_dirs` for the directories that are mounted instead.
//!
//! WASI only opens directories. So a mounted file is hard-linked into a directory that the guest has:
//! - a directory with all read-only files of the same parent, which is mounted in the parent's place;
//! - else a directory of its own, which is mounted at the file's path. In a writable directory of the guest's, the link
//!   could be replaced, and later writes would miss the volume.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Component, Path, PathBuf},
};

use naru_files::guest_files;
use naru_oci_fallback::{FileEntry, ImageFiles};
use naru_wasi_shim::{HostDir, Mount};

use super::{image_mounts, mount_points, shared_dirs};
use crate::mounts::{Mounted, Source};

/// The directory with all of a container's own files, removed on drop.
pub struct ContainerFiles {
    dir: PathBuf,
    /// The number of directories beside the root.
    made: usize,
}

/// The description of the root directory.
pub struct Root<'a> {
    pub read_only: bool,
    /// Created if missing, as Linux container runtimes do.
    pub working_dir: Option<&'a str>,
    /// Files to copy into the root directory.
    pub files: &'a [Mounted],
    /// The image's files, with the digest of its program, which is left out.
    pub image: Option<(&'a ImageFiles, &'a str)>,
    /// The image's `VOLUME`s, which are writable even if the rest is not.
    pub volumes: &'a [String],
    /// With `Some`, directories of the image are shared and read-only, unless they have one of these paths.
    pub share_except: Option<&'a [PathBuf]>,
}

impl ContainerFiles {
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, made: 0 }
    }

    /// The mounts of a WASI program. They include the root directory, unless something else is mounted there.
    ///
    /// # Errors
    /// A user-facing message.
    pub fn arrange(
        &mut self,
        mut mounted: Vec<Mounted>,
        root: Option<&Root<'_>>,
    ) -> Result<Vec<Mount>, String> {
        for one in &mut mounted {
            one.container_path = normalized(&one.container_path);
        }
        let (files, dirs): (Vec<_>, Vec<_>) = mounted.into_iter().partition(|mounted| mounted.is_file);
        let mut mounts: Vec<_> = dirs.into_iter().map(mount_of_dir).collect();
        let is_mounted = |path: &Path| mounts.iter().any(|mount| path.starts_with(&mount.guest_path));
        let root = root.filter(|_| !is_mounted(Path::new("/")));
        let is_used = |path: &Path| {
            let working_dir = root.and_then(|root| root.working_dir);
            root.is_some_and(|root| root.image.is_some())
                || root.is_some()
                    && ["/tmp"].into_iter().chain(working_dir).any(|used| Path::new(used).starts_with(path))
        };
        let (mut together, mut alone) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for file in files {
            let parent = Path::new(&file.container_path).parent().unwrap_or(Path::new("/")).to_owned();
            if !file.read_only || is_mounted(&parent) || is_used(&parent) {
                alone.push(file);
            } else {
                together.entry(parent).or_default().push(file);
            }
        }
        let root_dir = root_dir(&self.dir);
        if let Some(root) = root {
            Self::make_root(&root_dir, root)
                .map_err(|error| format!("cannot make the container's root directory: {error}"))?;
            // Programs that are given no working directory use the first mount.
            mounts.insert(0, mount(root_dir.clone(), "/", root.read_only));
        }
        for (parent, files) in together {
            let dir = self.next_dir();
            for file in &files {
                name_of(file)
                    .and_then(|name| file.link_to(&dir.join(name)))
                    .map_err(|error| failed(file, &error))?;
            }
            mounts.push(mount(dir, &parent.display().to_string(), true));
        }
        for file in alone {
            let dir = self.next_dir();
            let name = name_of(&file).map_err(|error| failed(&file, &error))?;
            file.link_to(&dir.join(&name)).map_err(|error| failed(&file, &error))?;
            mounts.push(Mount { file: Some(name), ..mount(dir, &file.container_path, file.read_only) });
        }
        // Only now, because the image may have links, which the steps above would follow.
        if let Some(root) = root {
            let shared = Self::add_image(&root_dir, root, &mounts)
                .map_err(|error| format!("cannot give the container its image's files: {error}"))?;
            mounts.extend(shared);
        }
        mount_points::create(&mounts, &self.dir);
        if root.is_some_and(|root| root.image.is_some()) {
            image_mounts::add_aliases(&mut mounts, &root_dir);
        }
        if let Some(root) = root.filter(|root| root.read_only) {
            image_mounts::add_volumes(&mut mounts, &root_dir, root.volumes);
        }
        Ok(mounts)
    }

    /// Writes the image's files to the root directory. Returns the mounts for those that it leaves out.
    fn add_image(dir: &Path, root: &Root<'_>, mounts: &[Mount]) -> io::Result<Vec<Mount>> {
        let Some((image, program)) = root.image else { return Ok(Vec::new()) };
        let tree = image.root()?;
        let shared = root.share_except.map_or_else(BTreeSet::new, |excepted| {
            let own = root.working_dir.into_iter().chain(root.volumes.iter().map(String::as_str));
            let mounted = mounts.iter().map(|mount| mount.guest_path.as_str());
            let excepted = excepted.iter().filter_map(|path| path.to_str());
            shared_dirs::choose(&tree, own.chain(mounted).chain(excepted).map(normalized))
        });
        let program = FileEntry::File(program.to_owned());
        let is_shared = |path: &str| path.split_once('/').is_some_and(|(top, _)| shared.contains(top));
        let entries = tree.entries().filter(|(path, entry)| **entry != program && !is_shared(path));
        // A write through a hard link would change the image.
        image.write(entries, dir, !root.read_only || !root.volumes.is_empty())?;
        if shared.is_empty() {
            return Ok(Vec::new());
        }
        let whole = image.shared_dir("root", || image.root())?;
        Ok(shared.iter().map(|name| mount(whole.join(name), &format!("/{name}"), true)).collect())
    }

    fn make_root(dir: &Path, root: &Root<'_>) -> io::Result<()> {
        for path in ["/tmp"].into_iter().chain(root.working_dir) {
            fs::create_dir_all(below(dir, path)?)?;
        }
        for file in root.files {
            let place = below(dir, &file.container_path)?;
            place.parent().map_or(Ok(()), fs::create_dir_all)?;
            file.copy_to(&place)?;
        }
        Ok(())
    }

    fn next_dir(&mut self) -> PathBuf {
        self.made += 1;
        self.dir.join(self.made.to_string())
    }
}

/// The root directory of the container whose files are in `dir`.
pub fn root_dir(dir: &Path) -> PathBuf {
    dir.join("root")
}

/// A path in the container as an absolute one, without `.`, `..` and extra slashes. Guests match their mounts by text.
pub fn normalized(path: &str) -> String {
    let mut names = Vec::new();
    for name in path.split('/').filter(|name| !matches!(*name, "" | ".")) {
        if name == ".." {
            names.pop();
        } else {
            names.push(name);
        }
    }
    format!("/{}", names.join("/"))
}

pub fn mount(dir: PathBuf, guest_path: &str, read_only: bool) -> Mount {
    Mount { dir: dir.into(), file: None, guest_path: guest_path.into(), read_only }
}

fn mount_of_dir(mounted: Mounted) -> Mount {
    let dir = match mounted.source {
        Source::Path(path) => HostDir::At(path),
        Source::Handle(handle) => HostDir::open(handle),
    };
    Mount { dir, file: None, guest_path: mounted.container_path, read_only: mounted.read_only }
}

fn name_of(file: &Mounted) -> io::Result<String> {
    let name = Path::new(&file.container_path).file_name().and_then(|name| name.to_str());
    name.map(str::to_owned).ok_or_else(|| io::ErrorKind::InvalidFilename.into())
}

fn failed(file: &Mounted, error: &io::Error) -> String {
    format!("cannot mount the file {}: {error}", file.container_path)
}

/// A guest's path below a host directory, which it must not escape: it may come from an image.
fn below(dir: &Path, path: &str) -> io::Result<PathBuf> {
    let parts =
        Path::new(path).components().filter(|part| !matches!(part, Component::RootDir | Component::CurDir));
    let mut below = dir.to_owned();
    for part in parts {
        let Component::Normal(name) = part else { return Err(io::ErrorKind::InvalidFilename.into()) };
        below.push(name);
    }
    Ok(below)
}

impl Drop for ContainerFiles {
    fn drop(&mut self) {
        if !self.dir.exists() {
            return;
        }
        let dir = std::mem::take(&mut self.dir);
        // After a failure, the next start removes the rest.
        let remove = move || drop(guest_files::remove(&dir));
        // A guest may have left many files there.
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(remove)),
            Err(_) => remove(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guest_paths(mounts: &[Mount]) -> Vec<(&str, bool)> {
        mounts.iter().map(|mount| (mount.guest_path.as_str(), mount.read_only)).collect()
    }

    /// A directory with the files `a` to `f`, each with its name as text.
    fn files() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for name in ["a", "b", "c", "d", "e", "f"] {
            fs::write(dir.path().join(name), name).unwrap();
        }
        dir
    }

    #[test]
    fn a_command_finds_files_in_its_root_together_or_alone() {
        let dir = files();
        let mounted = |name: &str, path: &str, read_only| Mounted::at(dir.path().join(name), path, read_only);
        let root = Root {
            image: None,
            read_only: false,
            working_dir: Some("/srv/app"),
            files: &[mounted("f", "/etc/hosts", false)],
            volumes: &[],
            share_except: None,
        };
        let wanted = vec![
            mounted("", "tmp/..//./data/", false),
            mounted("a", "/etc/app/one", true),
            mounted("b", "/etc/app/two", true),
            mounted("c", "/dev/termination-log", false),
            mounted("d", "/data/inside", true),
            mounted("e", "/srv/app/here", true),
        ];
        let mut own = ContainerFiles::new(dir.path().join("own"));
        let mounts = own.arrange(wanted, Some(&root)).unwrap();
        let expected = [
            ("/", false),
            ("/data", false),
            ("/etc/app", true),
            ("/dev/termination-log", false),
            ("/data/inside", true),
            ("/srv/app/here", true),
        ];
        assert_eq!(guest_paths(&mounts), expected);
        let text = |mount: &Mount, path: &str| fs::read_to_string(mount.dir.path().join(path)).unwrap();
        assert_eq!((text(&mounts[0], "etc/hosts"), text(&mounts[2], "two")), ("f".into(), "b".into()));
        assert_eq!((mounts[4].file.as_deref(), text(&mounts[4], "inside")), (Some("inside"), "d".into()));
        assert!(mounts[0].dir.path().join("tmp").is_dir() && mounts[0].dir.path().join("srv/app").is_dir());
        fs::write(mounts[3].dir.path().join("termination-log"), "the end").unwrap();
        assert_eq!(fs::read_to_string(dir.path().join("c")).unwrap(), "the end");
        drop(own);
        assert!(!dir.path().join("own").exists());
    }

    #[test]
    fn files_to_write_are_alone() {
        let dir = files();
        let check = |root: Option<bool>, expected: &[(&str, bool)]| {
            let wanted = vec![
                Mounted::at(dir.path().join("a"), "/dev/termination-log", false),
                Mounted::at(dir.path().join("b"), "/etc/app/one", true),
                Mounted::at(dir.path().join("c"), "/etc/app/two", false),
            ];
            let root = root.map(|read_only| Root {
                image: None,
                read_only,
                working_dir: None,
                files: &[],
                volumes: &[],
                share_except: None,
            });
            let mounts = ContainerFiles::new(dir.path().join("own")).arrange(wanted, root.as_ref()).unwrap();
            assert_eq!(guest_paths(&mounts), expected);
        };
        let (message, one, two) =
            (("/dev/termination-log", false), ("/etc/app", true), ("/etc/app/two", false));
        check(None, &[one, message, two]);
        check(Some(true), &[("/", true), one, message, two]);
        check(Some(false), &[("/", false), one, message, two]);
    }

    #[test]
    fn nothing_is_made_outside_of_the_root_directory() {
        let dir = tempfile::tempdir().unwrap();
        let root = Root {
            image: None,
            read_only: false,
            working_dir: Some("/srv/../../../outside"),
            files: &[],
            volumes: &[],
            share_except: None,
        };
        let error = ContainerFiles::new(dir.path().join("own")).arrange(vec![], Some(&root)).unwrap_err();
        assert!(error.starts_with("cannot make the container's root directory"), "{error}");
    }
}
