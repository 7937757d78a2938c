//! Pulls from and pushes to a real registry: Debian's `docker-registry` on a loopback port.

use std::fs;

use naru_oci_fallback::{ImageStore, Progress, PullAuth, PullError, Reach, Settings};
use oci_client::{
    Reference,
    manifest::{ImageIndexEntry, OciImageIndex, OciManifest},
};
use serde_json::json;

use crate::support::*;

#[tokio::test]
async fn a_registry_must_serve_content_that_the_node_has_only_for_a_namespace() {
    let (registry, dir) = (Registry::start(false), tempfile::tempdir().unwrap());
    registry.push_artifact("thief:v1").await;
    fs::remove_file(registry.blob(WASM)).unwrap();
    let (store, file) = (store(&dir.path().join("store")), dir.path().join("web.wasm"));
    fs::write(&file, WASM).unwrap();
    store.import(&format!("naru.internal/bank/web@{}", digest(WASM)), &file, None).unwrap();
    store.pull(&registry.name("thief:v1"), PullAuth::Anonymous).await.unwrap_err();
    // Other content is not downloaded twice.
    store.import("public", &file, None).unwrap();
    store.pull(&registry.name("thief:v1"), PullAuth::Anonymous).await.unwrap();
}

#[tokio::test]
async fn an_artifact_is_pulled_by_tag_and_by_digest() {
    let (registry, dir) = (Registry::start(false), tempfile::tempdir().unwrap());
    let digest = registry.push_artifact("shop/hello:v1").await;
    let store = store(dir.path());
    let image = store.pull(&registry.name("shop/hello:v1"), PullAuth::Anonymous).await.unwrap();
    assert_eq!(image.digest, digest);
    assert_eq!(image.names, [registry.name("shop/hello:v1")]);
    assert_eq!(image.repo_digests, [format!("{}@{digest}", registry.name("shop/hello"))]);
    assert_eq!(wasm_of(&image), WASM);

    let pinned = format!("{}@{digest}", registry.name("shop/hello"));
    assert_eq!(store.pull(&pinned, PullAuth::Anonymous).await.unwrap().digest, digest);
    assert_eq!(store.get(&pinned).unwrap().digest, digest);
    assert_eq!(store.list().len(), 1);
    // Also after a restart.
    let store = crate::support::store(dir.path());
    assert_eq!(wasm_of(&store.get(&registry.name("shop/hello:v1")).unwrap()), WASM);
}

#[tokio::test]
async fn what_is_there_is_not_fetched_again() {
    let (registry, dir) = (Registry::start(false), tempfile::tempdir().unwrap());
    registry.push_artifact("hello:v1").await;
    let store = store(dir.path());
    store.pull(&registry.name("hello:v1"), PullAuth::Anonymous).await.unwrap();
    fs::remove_file(registry.blob(WASM)).unwrap();
    store.pull(&registry.name("hello:v1"), PullAuth::Anonymous).await.unwrap();
}

#[tokio::test]
async fn a_tag_that_moved_is_followed() {
    let (registry, dir) = (Registry::start(false), tempfile::tempdir().unwrap());
    let store = store(dir.path());
    let name = registry.name("hello:latest");
    registry.push_artifact("hello:latest").await;
    store.pull(&name, PullAuth::Anonymous).await.unwrap();
    let newer = b"\0asm\x01\0\0\0 another".as_slice();
    let layer = ("application/vnd.wasm.content.layer.v1+wasm", newer);
    let digest =
        registry.push("hello:latest", &[layer], ("application/vnd.wasm.config.v1+json", b"{}")).await;
    assert_eq!(store.pull(&registry.name("hello"), PullAuth::Anonymous).await.unwrap().digest, digest);
    assert_eq!(wasm_of(&store.get(&name).unwrap()), newer);
    assert_eq!(store.list().len(), 1);
}

#[tokio::test]
async fn names_that_are_not_there_are_not_found() {
    let (registry, dir) = (Registry::start(false), tempfile::tempdir().unwrap());
    registry.push_artifact("hello:v1").await;
    for name in ["hello:v2", "nothing:v1"] {
        let error = store(dir.path()).pull(&registry.name(name), PullAuth::Anonymous).await.unwrap_err();
        assert!(matches!(&error, PullError::NotFound(found) if *found == registry.name(name)), "{error}");
    }
    let error = store(dir.path()).pull("two words", PullAuth::Anonymous).await.unwrap_err();
    assert_eq!(error.to_string(), "couldn't parse image name \"two words\": invalid reference format");
}

#[tokio::test]
async fn damaged_content_is_refused() {
    let (registry, dir) = (Registry::start(false), tempfile::tempdir().unwrap());
    registry.push_artifact("hello:v1").await;
    let mut damaged = WASM.to_vec();
    damaged[12] ^= 1;
    fs::write(registry.blob(WASM), &damaged).unwrap();
    let store = store(dir.path());
    let error = store.pull(&registry.name("hello:v1"), PullAuth::Anonymous).await.unwrap_err();
    assert!(error.to_string().to_lowercase().contains("digest"), "{error}");
    assert!(store.list().is_empty());
    assert_eq!(fs::read_dir(dir.path().join("tmp")).unwrap().count(), 0);
}

#[tokio::test]
async fn a_registry_with_passwords_wants_the_right_one() {
    let (registry, dir) = (Registry::start(true), tempfile::tempdir().unwrap());
    registry.push_artifact("hello:v1").await;
    let (store, name) = (store(dir.path()), registry.name("hello:v1"));
    let basic =
        |password: &str| PullAuth::Basic { username: "naru".to_owned(), password: password.to_owned() };
    for auth in [PullAuth::Anonymous, basic("wrong"), PullAuth::Bearer("nonsense".to_owned())] {
        let error = store.pull(&name, auth).await.unwrap_err();
        assert!(error.to_string().contains("unauthorized"), "{error}");
    }
    store.pull(&name, basic("secret")).await.unwrap();
    let both =
        PullAuth::Identity { token: "unused".into(), username: "naru".into(), password: "secret".into() };
    store.pull(&name, both).await.unwrap();
}

#[tokio::test]
async fn a_registry_that_is_not_there_is_named_with_the_reason() {
    let dir = tempfile::tempdir().unwrap();
    let free = format!("127.0.0.1:{}", naru_test_needs::closed_port());
    let error = store(dir.path()).pull(&format!("{free}/hello:v1"), PullAuth::Anonymous).await.unwrap_err();
    let text = error.to_string();
    assert!(text.contains("refused") && text.contains(&free), "{text}");
}

#[tokio::test]
async fn a_linux_image_comes_with_its_layers_and_settings() {
    let (registry, dir) = (Registry::start(false), tempfile::tempdir().unwrap());
    let layers = [tar_of(&[file("bin/sh", b"\x7fELF")]), tar_of(&[file("etc/motd", b"hi")])];
    let settings =
        json!({"Entrypoint": ["/bin/sh"], "StopSignal": "SIGQUIT", "Labels": {"a": "b"}, "User": "33"});
    let config = linux_config(&layers, settings);
    let packed = [gzip(&layers[0]), run_zstd(&layers[1])];
    let kinds = [GZIP_LAYER, "application/vnd.oci.image.layer.v1.tar+zstd"];
    let pushed = [(kinds[0], packed[0].as_slice()), (kinds[1], packed[1].as_slice())];
    registry.push("sh:v1", &pushed, (IMAGE_CONFIG, &config)).await;

    let (store, progress, name) = (store(dir.path()), Progress::default(), registry.name("sh:v1"));
    let image = store.pull_with(&name, PullAuth::Anonymous, Reach::Anywhere, &progress).await.unwrap();
    let size: usize = packed.iter().map(Vec::len).sum();
    assert_eq!((progress.done(), progress.total()), (size as u64, size as u64));
    assert_eq!(
        (image.entrypoint.as_slice(), image.user.as_deref()),
        (["/bin/sh".to_owned()].as_slice(), Some("33"))
    );
    let linux = linux(&image);
    assert_eq!((linux.stop_signal.as_deref(), linux.labels["a"].as_str()), (Some("SIGQUIT"), "b"));
    if is_able_to_unpack(&store) {
        assert_eq!(fs::read(linux.layers[0].join("bin/sh")).unwrap(), b"\x7fELF");
        assert_eq!(fs::read(linux.layers[1].join("etc/motd")).unwrap(), b"hi");
    }
}

fn run_zstd(bytes: &[u8]) -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("layer");
    fs::write(&path, bytes).unwrap();
    run("zstd", &["-q", path.to_str().unwrap()]);
    fs::read(dir.path().join("layer.zst")).unwrap()
}

#[tokio::test]
async fn manifests_of_docker_are_pulled_and_so_is_its_list_of_platforms() {
    naru_test_needs::programs(&["skopeo", "zstd"]);
    let (registry, dir) = (Registry::start(false), tempfile::tempdir().unwrap());
    let (store, layout) = (store(&dir.path().join("store")), dir.path().join("layout"));
    write_layout(&layout, &[tar_of(&[file("a", b"1")])]);
    let (image, list) = (registry.name("web:docker"), registry.name("web:list"));
    let (from, to) = (format!("oci:{}", layout.display()), format!("docker://{image}"));
    run("skopeo", &["copy", "-q", "--format=v2s2", "--dest-tls-verify=false", &from, &to]);
    let pulled = store.pull(&image, PullAuth::Anonymous).await.unwrap();
    assert_eq!(linux(&pulled).layers.len(), 1);

    let platform = |architecture: &str| json!({"os": "linux", "architecture": architecture});
    let entry = |architecture: &str, digest: &str| {
        json!({
            "mediaType": "application/vnd.docker.distribution.manifest.v2+json", "digest": digest, "size": 1,
            "platform": platform(architecture),
        })
    };
    let own = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let index = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.docker.distribution.manifest.list.v2+json",
        "manifests": [entry(own, &pulled.digest)],
    });
    let reference: Reference = list.parse().unwrap();
    let kind = "application/vnd.docker.distribution.manifest.list.v2+json".parse().unwrap();
    client().push_manifest_raw(&reference, index.to_string().into_bytes(), kind).await.unwrap();
    let chosen = store.pull(&list, PullAuth::Anonymous).await.unwrap();
    assert_eq!((chosen.digest, chosen.names.len()), (pulled.digest, 2));
    // The image is found by both digests, as on other nodes.
    let index_reference = format!("{}@{}", registry.name("web"), digest(index.to_string().as_bytes()));
    assert!(chosen.repo_digests.contains(&index_reference) && store.get(&index_reference).is_some());
}

#[tokio::test]
async fn what_is_pushed_is_what_others_pull() {
    naru_test_needs::programs(&["skopeo", "zstd"]);
    let (registry, dir) = (Registry::start(true), tempfile::tempdir().unwrap());
    let store = store(dir.path());
    let auth = || PullAuth::Basic { username: "naru".to_owned(), password: "secret".to_owned() };
    let image = import_layers(&store, "web:v1", &[tar_of(&[file("a", &vec![7; 300_000])])]).unwrap();
    let target = registry.name("shop/web:v2");
    let error = store.push("web:v1", &target, PullAuth::Anonymous, &Progress::default()).await.unwrap_err();
    assert!(
        matches!(&error, PullError::Push { .. }) && error.to_string().contains("unauthorized"),
        "{error}"
    );
    let other = registry.name(&format!("shop/web@{}", digest(b"another image")));
    let error = store.push("web:v1", &other, auth(), &Progress::default()).await.unwrap_err();
    assert!(error.to_string().contains(&image.digest), "{error}");
    let progress = Progress::default();
    assert_eq!(store.push("web:v1", &target, auth(), &progress).await.unwrap(), image.digest);
    assert!(progress.total() > 0 && progress.done() == progress.total());
    let skopeo = ["inspect", "--tls-verify=false", "--creds=naru:secret", "--format={{.Digest}}"];
    let found = run("skopeo", &[&skopeo[..], &[&format!("docker://{target}")]].concat());
    assert_eq!(found.trim(), image.digest);

    // A Wasm file becomes an artifact.
    let wasm = dir.path().join("hello.wasm");
    fs::write(&wasm, WASM).unwrap();
    let imported = store.import("hello", &wasm, None).unwrap();
    store.push("hello", &registry.name("hello:v1"), auth(), &Progress::default()).await.unwrap();
    let other = ImageStore::open(&dir.path().join("other")).unwrap();
    let pulled = other.pull(&registry.name("hello:v1"), auth()).await.unwrap();
    assert_eq!(pulled.content_digest, imported.digest);
}

#[tokio::test]
async fn a_mirror_serves_for_a_registry_that_is_out_of_reach() {
    let (registry, dir) = (Registry::start(false), tempfile::tempdir().unwrap());
    let digest = registry.push_artifact("shop/hello:v1").await;
    let config_dir = dir.path().join("registries/registry.invalid");
    fs::create_dir_all(&config_dir).unwrap();
    let closed = format!("127.0.0.1:{}", naru_test_needs::closed_port());
    let hosts = format!("[host.\"http://{closed}\"]\n[host.\"http://{}\"]\n", registry.address);
    fs::write(config_dir.join("hosts.toml"), hosts).unwrap();
    let settings = Settings { registries: vec![dir.path().join("registries")], ..Settings::default() };
    let store = ImageStore::open_with(&dir.path().join("store"), settings).unwrap();
    let image = store.pull("registry.invalid/shop/hello:v1", PullAuth::Anonymous).await.unwrap();
    assert_eq!(image.digest, digest);
    assert_eq!(image.names, ["registry.invalid/shop/hello:v1"]);
}

#[tokio::test]
async fn a_private_ca_is_trusted_where_the_settings_say_so() {
    let dir = tempfile::tempdir().unwrap();
    let made = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
    let (certificate, key) = (dir.path().join("ca.crt"), dir.path().join("key.pem"));
    fs::write(&certificate, made.cert.pem()).unwrap();
    fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let tls = format!(", tls: {{certificate: '{}', key: '{}'}}", certificate.display(), key.display());
    let registry = Registry::start_with(false, &tls);
    let config_dir = dir.path().join("registries").join(&registry.address);
    fs::create_dir_all(&config_dir).unwrap();
    let settings = Settings { registries: vec![dir.path().join("registries")], ..Settings::default() };
    let store = ImageStore::open_with(&dir.path().join("store"), settings).unwrap();
    let wasm = dir.path().join("hello.wasm");
    fs::write(&wasm, WASM).unwrap();
    store.import("hello", &wasm, None).unwrap();

    let name = registry.name("hello:v1");
    let push = async || store.push("hello", &name, PullAuth::Anonymous, &Progress::default()).await;
    let hosts = format!("server = \"https://{}\"\n", registry.address);
    fs::write(config_dir.join("hosts.toml"), &hosts).unwrap();
    let error = push().await.unwrap_err();
    assert!(error.to_string().contains("certificate"), "{error}");
    fs::write(config_dir.join("hosts.toml"), format!("{hosts}ca = \"{}\"\n", certificate.display())).unwrap();
    push().await.unwrap();
    store.pull(&name, PullAuth::Anonymous).await.unwrap();
}

#[tokio::test]
async fn a_container_image_for_wasi_is_unpacked_and_chosen_from_an_index() {
    let (registry, dir) = (Registry::start(false), tempfile::tempdir().unwrap());
    let base = tar_of(&[file("app/run.wasm", b"\0asm older"), file("etc/motd", b"hi")]);
    let top = gzip(&tar_of(&[file("./app/run.wasm", WASM)]));
    let config = br#"{"architecture":"wasm","os":"wasip1","rootfs":{"type":"layers","diff_ids":[]},
        "config":{"Entrypoint":["/app/run.wasm","--fast"],"Env":["A=b"],"Cmd":["x"]}}"#;
    let layers = [
        ("application/vnd.oci.image.layer.v1.tar", base.as_slice()),
        ("application/vnd.oci.image.layer.v1.tar+gzip", top.as_slice()),
    ];
    let digest =
        registry.push("app:wasm", &layers, ("application/vnd.oci.image.config.v1+json", config)).await;
    let entry = |platform: serde_json::Value, digest: &str| -> ImageIndexEntry {
        serde_json::from_value(serde_json::json!({
            "mediaType": "application/vnd.oci.image.manifest.v1+json", "digest": digest, "size": 1,
            "platform": platform,
        }))
        .unwrap()
    };
    let index = OciImageIndex {
        schema_version: 2,
        media_type: Some("application/vnd.oci.image.index.v1+json".to_owned()),
        manifests: vec![
            entry(serde_json::json!({"os": "linux", "architecture": "amd64"}), &digest),
            entry(serde_json::json!({"os": "wasip1", "architecture": "wasm"}), &digest),
        ],
        artifact_type: None,
        annotations: None,
    };
    let reference: Reference = registry.name("app:v1").parse().unwrap();
    client().push_manifest(&reference, &OciManifest::ImageIndex(index)).await.unwrap();

    let store = store(dir.path());
    let image = store.pull(&registry.name("app:v1"), PullAuth::Anonymous).await.unwrap();
    assert_eq!(image.digest, digest);
    assert_eq!(wasm_of(&image), WASM);
    assert_eq!(image.entrypoint, ["/app/run.wasm", "--fast"]);
    assert_eq!((image.cmd, image.env), (vec!["x".to_owned()], vec!["A=b".to_owned()]));
}

#[tokio::test]
async fn further_layers_beside_a_module_are_its_files_or_are_ignored() {
    let (registry, dir) = (Registry::start(false), tempfile::tempdir().unwrap());
    let store = store(dir.path());
    let config = br#"{"architecture":"wasm","os":"wasip1","config":{"Entrypoint":["app.wasm"],"Volumes":{"/data":{}}}}"#;
    let files = gzip(&tar_of(&[file("app.wasm", WASM), file("motd", b"hi")]));
    let (archive, notes) = ((GZIP_LAYER, files.as_slice()), ("text/plain", b"notes".as_slice()));
    for (name, layers) in
        [("layer", vec![archive, ("application/wasm", WASM), notes]), ("archive", vec![archive, notes])]
    {
        registry.push(name, &layers, (IMAGE_CONFIG, config)).await;
        let image = store.pull(&registry.name(name), PullAuth::Anonymous).await.unwrap();
        assert_eq!((wasm_of(&image).as_slice(), image.is_bare_module), (WASM, name == "layer"));
        assert_eq!(image.volumes, ["/data"]);
        assert!(store.files(&image).unwrap().root().unwrap().get("motd").is_some());
    }
}

#[tokio::test]
async fn an_index_for_other_processors_is_pulled_if_its_program_is_webassembly() {
    let (registry, dir) = (Registry::start(false), tempfile::tempdir().unwrap());
    let store = store(dir.path());
    for (name, program) in [("wasm", WASM), ("native", b"\x7fELF".as_slice())] {
        let layers = [tar_of(&[file("app", program)])];
        let config = linux_config(&layers, json!({"Cmd": ["/app"]}));
        let digest = registry.push(name, &[(GZIP_LAYER, &gzip(&layers[0]))], (IMAGE_CONFIG, &config)).await;
        let entry = json!({
            "mediaType": "application/vnd.oci.image.manifest.v1+json", "digest": digest, "size": 1,
            "platform": {"os": "linux", "architecture": "s390x"},
        });
        let kind = "application/vnd.oci.image.index.v1+json";
        let index = json!({"schemaVersion": 2, "mediaType": kind, "manifests": [entry]}).to_string();
        let reference: Reference = registry.name(name).parse().unwrap();
        client().push_manifest_raw(&reference, index.into_bytes(), kind.parse().unwrap()).await.unwrap();
    }
    assert_eq!(wasm_of(&store.pull(&registry.name("wasm"), PullAuth::Anonymous).await.unwrap()), WASM);
    let error = store.pull(&registry.name("native"), PullAuth::Anonymous).await.unwrap_err();
    assert!(error.to_string().contains("it is for linux/s390x"), "{error}");
}

#[tokio::test]
async fn ten_pulls_at_once_end_in_one_image() {
    let (registry, dir) = (Registry::start(false), tempfile::tempdir().unwrap());
    registry.push_artifact("hello:v1").await;
    let (store, name) = (store(dir.path()), registry.name("hello:v1"));
    let pulls = (0..10).map(|_| store.pull(&name, PullAuth::Anonymous));
    for result in futures::future::join_all(pulls).await {
        result.unwrap();
    }
    assert_eq!(store.list().len(), 1);
}

#[tokio::test]
async fn content_that_came_with_credentials_must_be_delivered_again() {
    let (private, hostile, dir) =
        (Registry::start(true), Registry::start(false), tempfile::tempdir().unwrap());
    let (store, secret) = (store(dir.path()), tar_of(&[file("secret", b"canary")]));
    let config = linux_config(std::slice::from_ref(&secret), serde_json::json!({"Cmd": ["sh"]}));
    private.push("linux:v1", &[(GZIP_LAYER, &gzip(&secret))], (IMAGE_CONFIG, &config)).await;
    private.push_artifact("wasm:v1").await;
    for name in ["linux:v1", "wasm:v1"] {
        let auth = PullAuth::Basic { username: "naru".to_owned(), password: "secret".to_owned() };
        store.pull(&private.name(name), auth).await.unwrap();
    }

    hostile.push_artifact("by-digest:v1").await;
    fs::remove_file(hostile.blob(WASM)).unwrap();
    store.pull(&hostile.name("by-digest:v1"), PullAuth::Anonymous).await.unwrap_err();
    if is_able_to_unpack(&store) {
        hostile.push("by-diff-id:v1", &[(GZIP_LAYER, &gzip(&tar_of(&[])))], (IMAGE_CONFIG, &config)).await;
        let error = store.pull(&hostile.name("by-diff-id:v1"), PullAuth::Anonymous).await.unwrap_err();
        assert!(error.to_string().contains("its content has the digest"), "{error}");
    }
    hostile.push("honest:v1", &[(GZIP_LAYER, &gzip(&secret))], (IMAGE_CONFIG, &config)).await;
    store.pull(&hostile.name("honest:v1"), PullAuth::Anonymous).await.unwrap();
}
