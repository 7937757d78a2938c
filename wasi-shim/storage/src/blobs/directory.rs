//! Blobs on a volume: a directory for each container, and in it a file for each object.
//!
//! Linux containers may share the volume, and replace anything in it at any time. So every system call resolves one
//! name in an open directory and follows no link, and a file is opened only once it is known to be a regular one.

use std::{
    fs::{self, File, Metadata},
    io::{self, Write as _},
    ops::Range,
    os::{
        fd::AsRawFd as _,
        unix::fs::{FileExt as _, MetadataExt as _},
    },
    path::Path,
    sync::{Arc, LazyLock},
    time::{Duration, UNIX_EPOCH},
};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use naru_files::refuse_mount_point;
use naru_shares::{Pool, Share};
use naru_wasm_settings::DataDir;
use rustix::{
    fs::{AtFlags, Mode, OFlags, mkdirat, openat, renameat, unlinkat},
    io::Errno,
};
use tokio::{runtime::Handle, sync::Semaphore, task::spawn_blocking};
use tokio_util::task::AbortOnDropHandle;

use super::backend::{
    Backend, BlobError, CHUNK_BYTES, Chunks, ContainerName, ObjectInfo, ObjectPath, PAGE_NAMES, Pages,
};

/// The directory of files that are being written. Network file systems have no unnamed files.
const UPLOADS: &str = ".uploads";
/// The idle time after which a file in [`UPLOADS`] is taken for the remains of a crash, not for another pod's upload.
const STALE_UPLOAD_AGE: Duration = Duration::from_hours(24);
/// The blocking threads that one pod's container can occupy.
const MAX_THREADS: usize = 8;
const DIRECTORY: OFlags = OFlags::DIRECTORY.union(OFlags::CLOEXEC);

/// The blocking threads that all containers together can occupy, of tokio's 512.
static THREADS: LazyLock<Pool> = LazyLock::new(|| Pool::new("threads for blobs", 128));

#[derive(Clone)]
pub struct DirectoryBackend {
    root: Arc<File>,
    threads: Arc<Semaphore>,
    namespace_threads: Share,
}

/// A name in [`UPLOADS`]. Its file is removed on drop, unless it has become an object.
struct PendingFile {
    backend: DirectoryBackend,
    runtime: Handle,
    name: String,
    is_renamed: bool,
}

impl DirectoryBackend {
    pub fn new(dir: &DataDir, namespace: &str) -> Result<Self, BlobError> {
        if dir.is_temporary {
            fs::create_dir_all(&dir.path)?;
        }
        let root = rustix::fs::open(&dir.path, DIRECTORY, Mode::empty())?.into();
        // The volume may be read-only, or have no uploads yet.
        let _ = remove_stale_uploads(&root);
        Ok(Self {
            root: Arc::new(root),
            threads: Arc::new(Semaphore::new(MAX_THREADS)),
            namespace_threads: THREADS.share(namespace),
        })
    }

    /// Calls `work` with the root directory on a blocking thread.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&File) -> Result<T, BlobError> + Send + 'static,
    ) -> Result<T, BlobError> {
        let (sender, result) = tokio::sync::oneshot::channel();
        let _task = self.spawn(Box::new(|root| _ = sender.send(work(root))));
        result.await.map_err(io::Error::other)?
    }

    /// A task waits for the thread, because a guest can stop polling a stream, whose permit would then go unused.
    fn spawn(&self, work: Box<dyn FnOnce(&File) + Send>) -> AbortOnDropHandle<()> {
        let Self { root, threads, namespace_threads } = self.clone();
        AbortOnDropHandle::new(tokio::spawn(async move {
            let permit = (threads.acquire_owned().await, namespace_threads.take(1).await);
            spawn_blocking(move || {
                work(&root);
                drop(permit);
            });
        }))
    }
}

#[async_trait::async_trait]
impl Backend for DirectoryBackend {
    async fn create_container(&self, container: &ContainerName) -> Result<(), BlobError> {
        let container = container.clone();
        self.run(move |root| {
            create_dir(root, container.as_str())?;
            Ok(root.sync_all()?)
        })
        .await
    }

    async fn container_created_at(&self, container: &ContainerName) -> Result<u64, BlobError> {
        let container = container.clone();
        let metadata = self.run(move |root| Ok(open_container(root, &container)?.metadata()?)).await?;
        let created = metadata.created().or_else(|_| metadata.modified())?;
        Ok(created.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs())
    }

    async fn delete_empty_container(&self, container: &ContainerName) -> Result<(), BlobError> {
        let container = container.clone();
        self.run(move |root| {
            ignore(Errno::NOENT, remove_entry(root, container.as_str(), AtFlags::REMOVEDIR))?;
            Ok(root.sync_all()?)
        })
        .await
    }

    async fn list(&self, container: &ContainerName) -> Result<Pages, BlobError> {
        let container = container.clone();
        let entries =
            self.run(move |root| Ok(fs::read_dir(path_of(&open_container(root, &container)?))?)).await?;
        let next = |(backend, entries): (Self, _)| async move {
            let page = backend.run(|_| read_page(entries)).await?;
            Ok(page.map(|(names, entries)| (names, (backend, entries))))
        };
        Ok(stream::try_unfold((self.clone(), entries), next).boxed())
    }

    async fn info(&self, path: &ObjectPath) -> Result<ObjectInfo, BlobError> {
        let path = path.clone();
        let metadata = self.run(move |root| Ok(find_object(root, &path)?.1)).await?;
        Ok(ObjectInfo { size: metadata.len(), created_at: metadata.mtime().max(0) as u64 })
    }

    async fn get(&self, path: &ObjectPath, range: Range<u64>) -> Result<(u64, Chunks), BlobError> {
        let path = path.clone();
        let open = move |root: &File| {
            let (found, metadata) = find_object(root, &path)?;
            Ok((Arc::new(File::open(path_of(&found))?), metadata.len()))
        };
        let (file, length) = self.run(open).await?;
        let (backend, start, end) = (self.clone(), range.start.min(length), range.end.min(length));
        let chunks = stream::iter((start..end).step_by(CHUNK_BYTES)).then(move |offset| {
            let (backend, file) = (backend.clone(), file.clone());
            let read = move |_: &File| {
                let mut chunk = vec![0; CHUNK_BYTES.min((end - offset) as usize)];
                file.read_exact_at(&mut chunk, offset)?;
                Ok(chunk.into())
            };
            async move { backend.run(read).await }
        });
        Ok((end - start, chunks.boxed()))
    }

    async fn put(&self, path: &ObjectPath, mut content: Chunks) -> Result<(), BlobError> {
        let (backend, path) = (self.clone(), path.clone());
        let (pending, mut file) = self.run(|_| PendingFile::create(backend)).await?;
        while let Some(chunk) = content.try_next().await? {
            file = self.run(move |_| Ok(file.write_all(&chunk).map(|()| file)?)).await?;
        }
        self.run(move |_| {
            file.sync_all()?;
            pending.rename(&path)
        })
        .await
    }

    async fn delete(&self, container: &ContainerName, objects: Vec<ObjectPath>) -> Result<(), BlobError> {
        for page in objects.chunks(PAGE_NAMES) {
            let (container, page) = (container.clone(), page.to_vec());
            self.run(move |root| {
                let dir = open_container(root, &container)?;
                for object in page {
                    ignore(Errno::NOENT, remove_entry(&dir, file_name(object.name()), AtFlags::empty()))?;
                }
                Ok(dir.sync_all()?)
            })
            .await?;
        }
        Ok(())
    }

    async fn copy(&self, from: &ObjectPath, to: &ObjectPath) -> Result<(), BlobError> {
        let (_, content) = self.get(from, 0..u64::MAX).await?;
        self.put(to, content).await
    }

    async fn rename(&self, from: &ObjectPath, to: &ObjectPath) -> Result<(), BlobError> {
        let (from, to) = (from.clone(), to.clone());
        self.run(move |root| {
            let source = open_container(root, &from.container)?;
            rename_durably(root, &source, &file_name(from.name()), &to)?;
            Ok(source.sync_all()?)
        })
        .await
    }
}

impl PendingFile {
    fn create(backend: DirectoryBackend) -> Result<(Self, File), BlobError> {
        let name = uuid::Uuid::new_v4().to_string();
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file = openat(create_dir(&backend.root, UPLOADS)?, &name, flags, Mode::from_raw_mode(0o666))?;
        Ok((Self { backend, runtime: Handle::current(), name, is_renamed: false }, file.into()))
    }

    fn rename(mut self, to: &ObjectPath) -> Result<(), BlobError> {
        let root = &self.backend.root;
        rename_durably(root, &open_dir(root, UPLOADS)?, &self.name, to)?;
        self.is_renamed = true;
        Ok(())
    }
}

impl Drop for PendingFile {
    fn drop(&mut self) {
        if !self.is_renamed {
            let (backend, name) = (self.backend.clone(), self.name.clone());
            let remove = |root: &File| Ok(unlinkat(open_dir(root, UPLOADS)?, name, AtFlags::empty())?);
            self.runtime.spawn(async move { backend.run(remove).await });
        }
    }
}

impl From<io::Error> for BlobError {
    fn from(error: io::Error) -> Self {
        Self::Failed(format!("cannot use the blob store's volume: {error}"))
    }
}

impl From<Errno> for BlobError {
    fn from(error: Errno) -> Self {
        match error {
            Errno::NAMETOOLONG => Self::Rejected("the name is too long for the blob store's volume".into()),
            _ => io::Error::from(error).into(),
        }
    }
}

/// Slashes are escaped, so that `a` and `a/b` can both be objects.
fn file_name(object: &str) -> String {
    object.replace('%', "%25").replace('/', "%2F")
}

fn object_name(file: &str) -> Option<String> {
    Some(file.replace("%2F", "/").replace("%25", "%")).filter(|object| file_name(object) == file)
}

/// A path to an open file, whatever has become of its name.
fn path_of(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

fn ignore(harmless: Errno, result: Result<(), Errno>) -> Result<(), Errno> {
    if result == Err(harmless) { Ok(()) } else { result }
}

fn remove_entry(dir: &File, name: impl AsRef<Path>, flags: AtFlags) -> Result<(), Errno> {
    refuse_mount_point(dir, name.as_ref())?;
    unlinkat(dir, name.as_ref(), flags)
}

fn open_dir(root: &File, name: &str) -> Result<File, Errno> {
    openat(root, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty()).map(File::from)
}

fn create_dir(root: &File, name: &str) -> Result<File, Errno> {
    ignore(Errno::EXIST, mkdirat(root, name, Mode::from_raw_mode(0o777)))?;
    open_dir(root, name)
}

fn open_container(root: &File, container: &ContainerName) -> Result<File, BlobError> {
    match open_dir(root, container.as_str()) {
        Err(Errno::NOENT) => Err(BlobError::NoSuchContainer),
        Err(Errno::NOTDIR | Errno::LOOP) => {
            Err(BlobError::Rejected(format!("container {:?} is not a directory", container.as_str())))
        }
        opened => Ok(opened?),
    }
}

/// An `O_PATH` handle on an object's file, which does not open it for I/O.
fn find_object(root: &File, path: &ObjectPath) -> Result<(File, Metadata), BlobError> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let found =
        match openat(open_container(root, &path.container)?, file_name(path.name()), flags, Mode::empty()) {
            Err(Errno::NOENT) => return Err(BlobError::NoSuchObject),
            found => File::from(found?),
        };
    let metadata = found.metadata()?;
    if !metadata.is_file() {
        return Err(BlobError::Rejected(format!("object {:?} is not a regular file", path.name())));
    }
    Ok((found, metadata))
}

fn rename_durably(root: &File, dir: &File, name: &str, to: &ObjectPath) -> Result<(), BlobError> {
    let container = open_container(root, &to.container)?;
    let new_name = file_name(to.name());
    refuse_mount_point(dir, Path::new(name))?;
    refuse_mount_point(&container, Path::new(&new_name))?;
    renameat(dir, name, &container, new_name)?;
    Ok(container.sync_all()?)
}

/// The objects among the next entries, and the remaining entries. `None` at the end.
fn read_page(mut entries: fs::ReadDir) -> Result<Option<(Vec<String>, fs::ReadDir)>, BlobError> {
    let page = entries.by_ref().take(PAGE_NAMES).collect::<io::Result<Vec<_>>>()?;
    let files = page.iter().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
    let names = files.filter_map(|entry| object_name(entry.file_name().to_str()?)).collect();
    Ok((!page.is_empty()).then_some((names, entries)))
}

fn remove_stale_uploads(root: &File) -> io::Result<()> {
    let uploads = open_dir(root, UPLOADS)?;
    for entry in fs::read_dir(path_of(&uploads))?.take(PAGE_NAMES) {
        let entry = entry?;
        if entry.metadata()?.modified()?.elapsed().is_ok_and(|age| age > STALE_UPLOAD_AGE) {
            remove_entry(&uploads, entry.file_name(), AtFlags::empty())?;
        }
    }
    Ok(())
}
