use bytes::Bytes;
use futures::stream;
use k8s_openapi::jiff::Timestamp;
use naru_store::{Change, Draft, Key, Op, Precondition, Store};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::*;
use crate::images::{Layer, UploadedLayers};

/// The namespaces `shop` and `bank`. The images of `shop` may have 20 bytes.
struct Fixture {
    collector: Collector,
    now: Instant,
    dir: tempfile::TempDir,
}

impl Fixture {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let library = Arc::new(ImageLibrary::open(dir.path(), Store::in_memory()).await);
        let fixture = Self { collector: Collector::new(library), now: Instant::now(), dir };
        let limited = json!({"metadata": {"uid": "1", "annotations": {"naru.dev/image-bytes": "20"}}});
        fixture.write("namespaces", "", "shop", Some(limited)).await;
        fixture.write("namespaces", "", "bank", Some(json!({"metadata": {"uid": "2"}}))).await;
        fixture
    }

    async fn write(&self, resource: &str, namespace: &str, name: &str, object: Option<Value>) {
        let change = object.map_or(Change::Delete, |object| Change::Put(Draft::from_value(&object).unwrap()));
        let op = Op { key: Key::new(resource, namespace, name), precondition: Precondition::Any, change };
        self.collector.library.store.transact(vec![op]).await.unwrap();
    }

    async fn refer(&self, resource: &str, namespace: &str, image: &str) {
        self.write(resource, namespace, "web", Some(json!({"metadata": {}, "spec": {"image": image}}))).await;
    }

    /// Uploads 5 bytes if `name` is one letter, and returns the image's full name.
    async fn upload(&self, namespace: &str, name: &str, minute: i64) -> Result<String, LibraryError> {
        let wasm = Bytes::from(format!("\0asm{name}"));
        let name = image_name::namespaced(
            namespace,
            name,
            &format!("sha256:{}", hex::encode(Sha256::digest(&wasm))),
        );
        let (body, now) =
            (stream::iter([Ok::<_, String>(wasm)]), Timestamp::from_second(60 * minute).unwrap());
        Ok(self.collector.library.import(&name, None, body, now).await?.name)
    }

    /// Uploads an archive whose content is `name`, with layers that are given by their content.
    async fn upload_layered(
        &self,
        (namespace, name): (&str, &str),
        kept: &[&str],
        sent: &[&str],
        minute: i64,
    ) -> Result<LibraryImage, LibraryError> {
        let (id, body) = (layer(name).digest, sent.concat() + name);
        let chunks: Vec<Result<_, String>> =
            body.as_bytes().chunks(3).map(|chunk| Ok(Bytes::copy_from_slice(chunk))).collect();
        let layers = UploadedLayers {
            kept: kept.iter().copied().map(layer).collect(),
            sent: sent.iter().copied().map(layer).collect(),
        };
        let (name, now) = (image_name::namespaced(namespace, name, &id), Timestamp::from_second(60 * minute));
        self.collector
            .library
            .import_layered(&name, Some(&id), &layers, stream::iter(chunks), now.unwrap())
            .await
    }

    async fn is_missing(&self, namespace: &str, layer: Layer) -> bool {
        let (name, layers) = (image_name::namespaced(namespace, "z", &layer.digest), [layer]);
        self.collector.library.missing_layers(&name, &layers, Timestamp::UNIX_EPOCH).await.unwrap() == layers
    }

    async fn collect_after(&mut self, minutes: u64) {
        self.now += Duration::from_mins(minutes);
        self.collector.remove_orphans().await.unwrap();
        self.collector.remove_unused(self.now).await.unwrap();
    }

    /// The images as `shop/a bank/b`, and the number of blobs.
    fn content(&self) -> (String, usize) {
        let images = self.collector.library.list().items.unwrap();
        let paths: Vec<_> =
            images.iter().map(|image| image_name::ImageName::split(&image.name).path).collect();
        (paths.join(" "), self.dir.path().join("blobs/sha256").read_dir().unwrap().count())
    }
}

fn layer(content: &str) -> Layer {
    Layer { digest: format!("sha256:{}", hex::encode(Sha256::digest(content))), size: content.len() as u64 }
}

#[tokio::test]
async fn a_layer_is_stored_and_counted_once_and_stays_while_an_image_lists_it() {
    let mut fixture = Fixture::new().await;
    let base = "fourteen bytes";
    fixture.upload_layered(("shop", "a"), &[], &[base, "1"], 0).await.unwrap();
    let second = fixture.upload_layered(("shop", "b"), &[base], &["22"], 0).await.unwrap();
    assert_eq!((second.size, fixture.content()), (17, ("shop/a shop/b".into(), 5)));
    assert_eq!(fixture.collector.library.freeze().await.1.files.len(), 5);
    let full = fixture.upload_layered(("shop", "c"), &[base], &["33"], 0).await;
    assert!(matches!(full, Err(LibraryError::NamespaceFull { .. })), "{full:?}");

    fixture.refer("pods", "shop", &second.name).await;
    fixture.collect_after(0).await;
    fixture.collect_after(10).await;
    assert_eq!(fixture.content(), ("shop/b".into(), 3));

    // The only image that lists the layer is evicted for the next one.
    fixture.write("pods", "shop", "web", None).await;
    fixture.upload_layered(("shop", "c"), &[base], &["55555"], 5).await.unwrap();
    assert_eq!(fixture.content(), ("shop/c".into(), 3));

    // A lost layer is copied from another member, or uploaded again.
    let library = &fixture.collector.library;
    assert!(library.missing().is_empty());
    std::fs::remove_file(library.blob(&layer(base).digest).unwrap()).unwrap();
    assert_eq!((library.missing(), library.names_without_content().len()), ([layer(base).digest].into(), 1));
    assert!(fixture.is_missing("shop", layer(base)).await);
}

#[tokio::test]
async fn a_digest_gives_no_layer_of_another_namespace() {
    let fixture = Fixture::new().await;
    fixture.upload_layered(("bank", "a"), &[], &["secret"], 0).await.unwrap();
    assert!(!fixture.is_missing("bank", layer("secret")).await);
    assert!(fixture.is_missing("shop", layer("secret")).await);
    // A smaller size would evade the limit.
    assert!(fixture.is_missing("bank", Layer { size: 1, ..layer("secret") }).await);
    let stolen = fixture.upload_layered(("shop", "b"), &["secret"], &[], 0).await;
    assert!(matches!(stolen, Err(LibraryError::UnknownLayer(_))), "{stolen:?}");

    let (id, layers) = (layer("b").digest, UploadedLayers { kept: Vec::new(), sent: vec![layer("secret")] });
    let name = image_name::namespaced("shop", "b", &id);
    let body = stream::iter([Ok::<_, String>(Bytes::from_static(b"forgedb"))]);
    let library = &fixture.collector.library;
    let forged = library.import_layered(&name, Some(&id), &layers, body, Timestamp::UNIX_EPOCH).await;
    assert!(matches!(forged, Err(LibraryError::InvalidLayers(_))), "{forged:?}");

    // The namespace is deleted and created again, before the collector has run.
    fixture.write("namespaces", "", "bank", Some(json!({"metadata": {"uid": "3"}}))).await;
    assert!(fixture.is_missing("bank", layer("secret")).await);
    assert_eq!(fixture.content(), ("bank/a".into(), 2));
}

#[tokio::test]
async fn an_image_stays_while_an_object_of_its_namespace_names_it() {
    let mut fixture = Fixture::new().await;
    for (name, resource, namespace) in [
        ("a", "replicasets.apps", "shop"),
        ("b", "rollouts.example.com", "shop"),
        ("c", "events", "shop"),
        ("d", "pods", "bank"),
    ] {
        let image = fixture.upload("shop", name, 0).await.unwrap();
        fixture.refer(resource, namespace, &image).await;
    }
    let whole_cluster = stream::iter([Ok::<_, String>(Bytes::from_static(b"\0asm"))]);
    fixture.collector.library.import("web", None, whole_cluster, Timestamp::UNIX_EPOCH).await.unwrap();
    fixture.collect_after(0).await;
    fixture.collect_after(10).await;
    assert_eq!(fixture.content(), ("shop/a shop/b web".into(), 3));

    // The delay starts when the last reference goes.
    fixture.write("replicasets.apps", "shop", "web", None).await;
    fixture.collect_after(60).await;
    fixture.collect_after(9).await;
    assert_eq!(fixture.content().0, "shop/a shop/b web");
    fixture.collect_after(1).await;
    assert_eq!(fixture.content(), ("shop/b web".into(), 2));
}

#[tokio::test]
async fn an_application_keeps_the_images_of_its_spec_and_of_its_history() {
    let mut fixture = Fixture::new().await;
    let mut images = Vec::new();
    for name in ["a", "b", "c"] {
        images.push(fixture.upload("shop", name, 0).await.unwrap());
    }
    let history = json!([{ "number": 2, "version": { "image": images[1] } }]);
    let application =
        json!({ "metadata": {}, "spec": { "image": images[2] }, "status": { "history": history } });
    fixture.write("applications.naru.dev", "shop", "web", Some(application)).await;
    fixture.collect_after(0).await;
    fixture.collect_after(10).await;
    assert_eq!(fixture.content(), ("shop/b shop/c".into(), 2));
}

#[tokio::test]
async fn uploading_an_image_again_keeps_it() {
    let mut fixture = Fixture::new().await;
    fixture.upload("shop", "a", 0).await.unwrap();
    fixture.collect_after(0).await;
    let chosen = all_unused(&fixture.collector.library.store.snapshot());
    fixture.upload("shop", "a", 9).await.unwrap();
    // Even if the collector has already chosen it.
    fixture.collector.library.collect(chosen).await.unwrap();
    fixture.collect_after(10).await;
    assert_eq!(fixture.content(), ("shop/a".into(), 1));
}

#[tokio::test]
async fn a_new_namespace_does_not_inherit_the_images_of_a_deleted_one() {
    let mut fixture = Fixture::new().await;
    fixture.upload("bank", "a", 0).await.unwrap();
    let image = fixture.upload("shop", "a", 0).await.unwrap();
    fixture.refer("pods", "shop", &image).await;
    fixture.write("namespaces", "", "shop", Some(json!({"metadata": {"uid": "3"}}))).await;
    fixture.collect_after(0).await;
    assert_eq!(fixture.content(), ("bank/a".into(), 1));
    assert!(matches!(fixture.upload("nowhere", "a", 0).await, Err(LibraryError::NoNamespace(_))));
}

#[tokio::test]
async fn a_full_namespace_loses_its_oldest_unused_image_and_no_other() {
    let fixture = Fixture::new().await;
    fixture.upload("bank", "z", 0).await.unwrap();
    let used = fixture.upload("shop", "a", 0).await.unwrap();
    fixture.refer("pods", "shop", &used).await;
    for name in ["c", "b", "d"] {
        fixture.upload("shop", name, 0).await.unwrap();
    }
    // New images are about to be named.
    let error = fixture.upload("shop", "e", 1).await.unwrap_err().to_string();
    assert!(error.contains("would exceed 20 (its annotation naru.dev/image-bytes"), "{error}");
    fixture.upload("shop", "a", 1).await.expect("it replaces itself");
    fixture.upload("shop", "e", 5).await.unwrap();
    assert_eq!(fixture.content(), ("bank/z shop/a shop/b shop/d shop/e".into(), 5));
    fixture.upload("shop", "larger-than-all", 10).await.unwrap_err();
    assert_eq!(fixture.content().1, 5, "nothing is evicted in vain");
}

#[test]
fn the_name_of_a_namespace_s_image_has_one_form() {
    assert_eq!(namespaced::owner("naru.internal/shop/web@sha256:aa").unwrap(), Some("shop"));
    for name in
        ["naru.internal/shop/web", "naru.internal/shop/web:v1@sha256:aa", "naru.internal/shop@sha256:aa"]
    {
        assert!(namespaced::owner(name).is_err(), "{name}");
    }
}

#[tokio::test]
async fn an_image_outlives_its_tag_while_a_version_has_its_digest() {
    let mut fixture = Fixture::new().await;
    let library = fixture.collector.library.clone();
    let import = async |content: &str| {
        let body = stream::iter([Ok::<_, String>(Bytes::from(format!("\0asm{content}")))]);
        library.import("web:v1", None, body, Timestamp::UNIX_EPOCH).await.unwrap().digest
    };
    let digest = import("deployed").await;
    let application = json!({ "metadata": {}, "status": { "history": [{ "imageDigest": digest }] } });
    fixture.write("applications.naru.dev", "shop", "web", Some(application)).await;
    import("never deployed").await;
    import("newest").await;
    fixture.collect_after(0).await;
    fixture.collect_after(10).await;
    assert_eq!(fixture.content(), ("web web".into(), 2));
    assert!(library.blob(&digest).is_some());

    fixture.write("applications.naru.dev", "shop", "web", None).await;
    fixture.collect_after(0).await;
    fixture.collect_after(10).await;
    assert_eq!(fixture.content(), ("web".into(), 1));
    assert!(library.blob(&digest).is_none());
}

#[tokio::test]
async fn removing_a_tag_keeps_the_image_of_a_version() {
    let fixture = Fixture::new().await;
    let library = fixture.collector.library.clone();
    let body = stream::iter([Ok::<_, String>(Bytes::from("\0asmdeployed"))]);
    let digest = library.import("web:v1", None, body, Timestamp::UNIX_EPOCH).await.unwrap().digest;
    let application = json!({ "metadata": {}, "status": { "history": [{ "imageDigest": digest }] } });
    fixture.write("applications.naru.dev", "shop", "web", Some(application)).await;
    library.remove("web:v1").await.unwrap();
    assert!(library.blob(&digest).is_some());
}
