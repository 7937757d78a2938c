//! Stages container images in a temporary directory, for transfers between the cluster, registries and archives.

use std::{
    fs::{self, File, Metadata, Permissions},
    io::{self, BufWriter, Write},
    os::{
        fd::AsFd as _,
        unix::fs::{MetadataExt as _, PermissionsExt as _, fchown},
    },
    path::Path,
    time::Duration,
};

use anyhow::Context as _;
use bytes::Bytes;
use futures::{AsyncReadExt as _, Stream, StreamExt as _, TryStreamExt as _, stream};
use http::Request;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use naru_files::durable::{self, Flush};
use naru_oci_fallback::{Image, ImageFiles, ImageStore, Progress, PullAuth, PullError, Reach, Settings};
use tempfile::{Builder, TempDir, TempPath};
use tokio::{sync::mpsc, task::spawn_blocking};

use super::{StoredImage, path};
use crate::{
    cluster::Cluster,
    progress::{Counted, shown},
};

/// The chunk size for sending and receiving, in bytes.
const PIECE: usize = 256 << 10;
/// The capacity of the send queue, in chunks.
const QUEUE: usize = 4;
/// The time for reading an image's config. Nodes may reach a registry that this host does not.
const CONFIG_TIMEOUT: Duration = Duration::from_secs(15).saturating_add(MAX_RETRY_DELAY);
/// See [`Settings::max_retry_delay`].
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Images in a temporary directory, which is removed on drop.
pub struct LocalImages {
    images: ImageStore,
    _dir: TempDir,
}

impl LocalImages {
    pub fn open() -> anyhow::Result<Self> {
        let dir = Builder::new().prefix("naru-image-").tempdir();
        let dir = dir.context("cannot make a temporary directory")?;
        let settings = Settings {
            registries: vec!["/etc/naru/certs.d".into()],
            keeps_layers_packed: true,
            max_retry_delay: MAX_RETRY_DELAY,
            ..Settings::default()
        };
        Ok(Self { images: ImageStore::open_with(dir.path(), settings)?, _dir: dir })
    }

    /// Reads the images of an archive or directory.
    pub async fn read(&self, file: &Path, name: Option<&str>) -> anyhow::Result<Vec<Image>> {
        let (images, path, name) = (self.images.clone(), file.to_owned(), name.map(str::to_owned));
        let reading = spawn_blocking(move || images.import_archive(&path, name.as_deref()));
        let what = format!("reading {}", file.display());
        Ok(shown(&what, &Progress::default(), reading).await??)
    }

    pub async fn pull(&self, image: &str, auth: PullAuth) -> anyhow::Result<Image> {
        let progress = Progress::default();
        let pulling = self.images.pull_with(image, auth, Reach::Anywhere, &progress);
        Ok(shown(&format!("pulling {image}"), &progress, pulling).await?)
    }

    /// See [`ImageStore::describe`].
    pub async fn describe(&self, image: &str, auth: PullAuth) -> anyhow::Result<Image> {
        let described = tokio::time::timeout(CONFIG_TIMEOUT, self.images.describe(image, auth)).await;
        Ok(described.context("its registry does not respond")??)
    }

    /// The files of a WebAssembly image. Blocks.
    pub fn files(&self, image: &Image) -> anyhow::Result<ImageFiles> {
        Ok(self.images.files(image)?)
    }

    /// Returns the image's digest in the registry.
    pub async fn push(&self, image: &Image, to: &str, auth: PullAuth) -> anyhow::Result<String> {
        let progress = Progress::default();
        let pushing = self.images.push(&image.digest, to, auth, &progress);
        Ok(shown(&format!("pushing {to}"), &progress, pushing).await?)
    }

    /// Writes an archive. A regular file is replaced only by a complete one; pipes, devices and links are written through.
    /// `-` is standard output.
    pub async fn save(&self, image: &Image, file: &Path) -> anyhow::Result<()> {
        let progress = Progress::default();
        progress.begin(image.size);
        let saving = async {
            let replacement = if is_stdout(file) { None } else { replacement_for(file)? };
            let path = replacement.as_deref().unwrap_or(file).to_owned();
            let (images, digest, progress) = (self.images.clone(), image.digest.clone(), progress.clone());
            let write = move || images.save(&digest, BufWriter::new(Counted::new(create(&path)?, progress)));
            match spawn_blocking(write).await? {
                Err(PullError::Io(error)) => return Err(error.into()), // The wrapper's text would blame the store.
                written => written?,
            }
            anyhow::Ok(replacement.map_or(Ok(()), |replacement| replace(file, replacement))?)
        };
        let saved = shown(&format!("writing {}", file.display()), &progress, saving).await;
        saved.with_context(|| format!("cannot write {}", file.display()))
    }

    /// Puts an image into the cluster's store. An older image of this name loses the name.
    pub async fn upload(&self, image: &Image, name: &str, cluster: &Cluster) -> anyhow::Result<StoredImage> {
        let progress = Progress::default();
        let body = || {
            progress.begin(image.size);
            let sent = progress.clone();
            let pieces = self.archive(image).inspect_ok(move |piece| sent.add(piece.len() as u64));
            StreamBody::new(pieces.map_ok(Frame::data)).boxed_unsync()
        };
        let request = Request::put(path(&[("name", name), ("id", &image.digest)]))
            .header("content-type", "application/x-tar")
            .body(())?;
        let sent = shown(&format!("uploading {name}"), &progress, cluster.send(request, body)).await;
        sent.with_context(|| format!("cannot import image {name}"))
    }

    /// Fetches an image from the cluster's store.
    pub async fn download(&self, image: &StoredImage, cluster: &Cluster) -> anyhow::Result<Image> {
        let progress = Progress::default();
        progress.begin(image.size);
        let receiving = async {
            let digest = image.archive.as_ref().unwrap_or(&image.digest);
            let layers: Vec<_> = image.layers.iter().map(|layer| format!("layer={}", layer.digest)).collect();
            let request =
                Request::get(format!("/naru/v1/blobs/{digest}?{}", layers.join("&"))).body(Vec::new())?;
            let mut content = Box::pin(cluster.client.request_stream(request).await?);
            let mut pending = self.images.receive()?;
            let mut piece = vec![0; PIECE];
            loop {
                match content.read(&mut piece).await? {
                    0 => break,
                    length => {
                        pending.write(&piece[..length])?;
                        progress.add(length as u64);
                    }
                }
            }
            // An archive with added layers has no known digest. Its name has that of the image.
            let (name, digest) = (image.name.clone(), layers.is_empty().then(|| digest.clone()));
            anyhow::Ok(spawn_blocking(move || pending.finish(&name, digest.as_deref())).await??)
        };
        let received = shown(&format!("downloading {}", image.name), &progress, receiving).await;
        received.with_context(|| format!("cannot fetch image {}", image.name))
    }

    /// Streams an image as an archive, in chunks.
    fn archive(&self, image: &Image) -> impl Stream<Item = io::Result<Bytes>> + Send + Unpin + use<> {
        let (sender, mut receiver) = mpsc::channel(QUEUE);
        let (images, digest) = (self.images.clone(), image.digest.clone());
        // The task stops when the receiver is dropped.
        spawn_blocking(move || {
            let pieces = BufWriter::with_capacity(PIECE, Pieces(sender.clone()));
            if let Err(error) = images.save(&digest, pieces) {
                // Without this, the archive would seem complete.
                let _ = sender.blocking_send(Err(io::Error::other(error)));
            }
        });
        stream::poll_fn(move |context| receiver.poll_recv(context)).fuse()
    }
}

pub fn is_stdout(file: &Path) -> bool {
    let identity = |file: &Path| file.metadata().ok().map(|found| (found.dev(), found.ino()));
    file == "-" || identity(file).is_some_and(|own| Some(own) == identity("/dev/stdout".as_ref()))
}

fn create(file: &Path) -> io::Result<File> {
    if is_stdout(file) {
        io::stdout().as_fd().try_clone_to_owned().map(File::from)
    } else {
        File::create(file)
    }
}

/// Creates an empty file beside `file`, with the same permissions and, if the user may set it, the same owner. `None`
/// if `file` must be written in place.
fn replacement_for(file: &Path) -> io::Result<Option<TempPath>> {
    let earlier = file.symlink_metadata().ok();
    if earlier.as_ref().is_some_and(|earlier| !earlier.is_file()) {
        return Ok(None);
    }
    let permissions = earlier.as_ref().map_or(Permissions::from_mode(0o666), Metadata::permissions);
    let dir = file.parent().unwrap_or(file);
    let replacement = match Builder::new().prefix(".naru-image-").permissions(permissions).tempfile_in(dir) {
        // The file itself may be writable all the same.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(None),
        made => made?,
    };
    if let Some(earlier) = earlier {
        _ = fchown(&replacement, Some(earlier.uid()), Some(earlier.gid()));
        replacement.as_file().set_permissions(earlier.permissions())?; // Set again, so that the umask does not apply.
    }
    Ok(Some(replacement.into_temp_path()))
}

fn replace(file: &Path, replacement: TempPath) -> io::Result<()> {
    // A mount point, and another user's file in a directory such as `/tmp`, can be written but not replaced.
    durable::rename(&replacement, file, Flush::ToDisk).or_else(|error| match error.kind() {
        io::ErrorKind::ResourceBusy | io::ErrorKind::PermissionDenied | io::ErrorKind::CrossesDevices => {
            fs::copy(&replacement, file)?;
            File::options().write(true).open(file)?.sync_all()
        }
        _ => Err(error),
    })
}

/// A writer that sends its bytes to a channel, in chunks.
struct Pieces(mpsc::Sender<io::Result<Bytes>>);

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes)));
        sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
