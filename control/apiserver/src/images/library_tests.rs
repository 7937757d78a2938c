use futures::{FutureExt as _, stream};
use sha2::{Digest as _, Sha256};

use super::*;

type Chunk = Result<Bytes, String>;

struct Library {
    images: ImageLibrary,
    dir: tempfile::TempDir,
}

impl Library {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self { images: ImageLibrary::open(dir.path(), Store::in_memory()).await, dir }
    }

    /// The library after a restart of the control plane.
    async fn reopened(self) -> Self {
        Self { images: ImageLibrary::open(self.dir.path(), self.images.store).await, dir: self.dir }
    }

    async fn import(&self, name: &str, text: &'static [u8]) -> Result<LibraryImage, LibraryError> {
        self.import_as(name, None, text).await
    }

    async fn import_as(
        &self,
        name: &str,
        id: Option<&str>,
        text: &'static [u8],
    ) -> Result<LibraryImage, LibraryError> {
        let chunks: Vec<Chunk> = text.chunks(3).map(|chunk| Ok(Bytes::from_static(chunk))).collect();
        self.images.import(name, id, stream::iter(chunks), Timestamp::UNIX_EPOCH).await
    }

    fn names(&self) -> Vec<String> {
        self.images.list().items.unwrap().into_iter().map(|image| image.name).collect()
    }

    fn count(&self, dir: &str) -> usize {
        std::fs::read_dir(self.dir.path().join(dir)).map_or(0, Iterator::count)
    }
}

#[tokio::test]
async fn images_survive_a_restart() {
    let library = Library::new().await;
    let image = library.import("web:v1", b"\0asm one").await.unwrap();
    let library = library.reopened().await;
    assert_eq!(library.images.find("web:v1").as_ref(), Some(&image));
    assert_eq!(std::fs::read(library.images.blob(&image.digest).unwrap()).unwrap(), b"\0asm one");
}

#[tokio::test]
async fn a_name_cannot_be_the_digest_of_another_image() {
    let library = Library::new().await;
    let digest = library.import("web", b"\0asm one").await.unwrap().digest;
    for name in [digest.as_str(), digest.trim_start_matches("sha256:")] {
        let error = library.import(name, b"\0asm other").await.unwrap_err();
        assert!(error.to_string().ends_with("it is a digest"), "{error}");
    }
}

#[tokio::test]
async fn the_digest_in_a_name_must_be_that_of_the_image() {
    let library = Library::new().await;
    let digest = library.import("web", b"\0asm one").await.unwrap().digest;
    let name = format!("web@{digest}");
    let refused = library.import(&name, b"\0asm other").await;
    assert!(matches!(refused, Err(LibraryError::OtherDigest { .. })), "{refused:?}");
    assert_eq!((library.count("uploads"), library.count("blobs/sha256")), (0, 1));
    library.import(&name, b"\0asm one").await.unwrap();
}

#[tokio::test]
async fn names_that_pods_cannot_use_are_refused() {
    let error = Library::new().await.import("Team/web", b"\0asm").await.unwrap_err();
    assert!(error.to_string().ends_with("must be lowercase"), "{error}");
}

#[tokio::test]
async fn a_name_without_tag_means_latest() {
    let library = Library::new().await;
    library.import("web", b"\0asm").await.unwrap();
    let newer = library.import("web:latest", b"\0asm newer").await.unwrap();
    assert_eq!(library.images.find("web"), Some(newer));
    assert_eq!((library.names(), library.count("blobs/sha256")), (vec!["web:latest".to_owned()], 1));
    assert_eq!(library.images.find("web:v2"), None);
}

#[tokio::test]
async fn container_images_are_listed_by_their_id_and_stored_as_archives() {
    let library = Library::new().await;
    let id = format!("sha256:{}", "1d".repeat(32));
    let image = library.import_as("nginx:1", Some(&id), b"an archive").await.unwrap();
    let archive = format!("sha256:{}", hex::encode(Sha256::digest(b"an archive")));
    assert_eq!((&image.digest, &image.archive), (&id, &Some(archive.clone())));
    let library = library.reopened().await;
    assert_eq!(library.images.find("docker.io/library/nginx:1"), Some(image));
    assert!(library.images.blob(&archive).is_some());
    library.import("nginx:1", b"\0asm").await.unwrap();
    assert!(library.images.blob(&archive).is_none());
    let refused = library.import_as("a", Some("sha256:12"), b"an archive").await;
    assert!(matches!(refused, Err(LibraryError::InvalidId(_))));
}

#[tokio::test]
async fn image_content_is_deleted_with_its_last_name() {
    let library = Library::new().await;
    let digest = library.import("a", b"\0asm").await.unwrap().digest;
    library.import("host:5000/b", b"\0asm").await.unwrap();
    library.images.remove("a").await.unwrap();
    assert!(library.images.blob(&digest).is_some());
    library.import("host:5000/b", b"\0asm two").await.unwrap();
    assert!(library.images.blob(&digest).is_none());
    assert!(matches!(library.images.remove("a").await, Err(LibraryError::NotFound(_))));
    // A blob that a crash left without a name is removed at the next start.
    std::fs::write(library.images.blob_path(&digest), b"\0asm").unwrap();
    assert_eq!(library.reopened().await.count("blobs/sha256"), 1);
}

#[tokio::test]
async fn image_content_stays_while_a_snapshot_is_made_of_it() {
    let library = Library::new().await;
    let digest = library.import("a", b"\0asm").await.unwrap().digest;
    let (_, frozen) = library.images.freeze().await;
    library.images.remove("a").await.unwrap();
    assert_eq!(frozen.files, [(library.images.blob_path(&digest), 4)]);
    assert!(library.images.blob(&digest).is_some());
    drop(frozen);
    assert_eq!(library.reopened().await.count("blobs/sha256"), 0);
}

#[tokio::test]
async fn damaged_content_is_in_no_snapshot_and_is_missing_until_it_is_copied_again() {
    let library = Library::new().await;
    let sound = library.import("a", b"\0asm a").await.unwrap().digest;
    let damaged = library.import("b", b"\0asm b").await.unwrap().digest;
    let images = &library.images;
    std::fs::write(images.blob_path(&damaged), b"\0asm c").unwrap();
    images.repair().await;
    assert_eq!(images.freeze().await.1.files, [(images.blob_path(&sound), 6)]);
    images.changed(images.store.snapshot().revision(), Duration::from_hours(1)).await;
    assert_eq!(images.missing(), BTreeSet::from([damaged.clone()]));
    images.copy(&damaged, stream::iter([Chunk::Ok(Bytes::from_static(b"\0asm b"))])).await.unwrap();
    images.verify(&damaged).await;
    assert!(images.missing().is_empty());
}

#[tokio::test]
async fn a_refused_or_interrupted_image_upload_leaves_no_files() {
    let library = Library::new().await;
    assert!(matches!(library.import("a", b"\x7fELF").await, Err(LibraryError::NotWasm)));
    assert!(matches!(library.import("a", b"").await, Err(LibraryError::NotWasm)));
    assert!(matches!(library.import("../a", b"\0asm").await, Err(LibraryError::InvalidName { .. })));
    let broken: [Chunk; 2] = [Ok(Bytes::from_static(b"\0asm")), Err("connection reset".into())];
    let imported = library.images.import("a", None, stream::iter(broken), Timestamp::UNIX_EPOCH).await;
    assert_eq!(imported.unwrap_err().to_string(), "the upload ended early: connection reset");
    assert!(library.names().is_empty());
    assert_eq!((library.count("uploads"), library.count("blobs/sha256")), (0, 0));
}

#[tokio::test]
async fn a_cancelled_upload_leaves_no_file() {
    let library = Library::new().await;
    let (notify, written) = tokio::sync::oneshot::channel();
    let stall = stream::once(async {
        notify.send(()).unwrap();
        std::future::pending().await
    });
    let body = Box::pin(stream::iter([Chunk::Ok(Bytes::from_static(b"\0asm"))]).chain(stall));
    tokio::select! {
        _ = library.images.import("a", None, body, Timestamp::UNIX_EPOCH) => unreachable!("the body never ends"),
        _ = written => (),
    }
    assert_eq!(library.count("uploads"), 0);
}

#[tokio::test]
async fn listing_images_from_a_known_revision_waits_for_changes() {
    let library = Library::new().await;
    library.import("a", b"\0asm").await.unwrap();
    let known = Revision(library.images.list().revision);
    let unchanged = library.images.changes(known, Duration::ZERO).now_or_never();
    let unchanged = unchanged.expect("with a zero timeout, it does not wait for a timer").unwrap();
    assert_eq!(unchanged, Listing { revision: known.0, items: None });
    let (changes, imported) =
        tokio::join!(library.images.changes(known, Duration::from_mins(1)), library.import("b", b"\0asm b"));
    imported.unwrap();
    assert_eq!(changes.unwrap(), library.images.list());
    library.images.remove("a").await.unwrap();
    assert_eq!(library.images.changes(known, Duration::ZERO).await.unwrap().items.unwrap().len(), 1);
}

#[tokio::test]
async fn blob_paths_are_only_built_from_valid_digests() {
    let library = Library::new().await;
    assert_eq!(library.images.blob("sha256:../../index.json"), None);
    assert_eq!(library.images.blob("../index.json"), None);
}
