use std::sync::Arc;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use naru_tasks::Supervisor;
use serde_json::json;

use super::*;
use crate::{
    csi::{Drivers, KubeletDir},
    fakes::{FakeCluster, TempDir},
};

fn pod(volume: serde_json::Value) -> PodView {
    let pod = json!({
        "metadata": { "name": "web", "namespace": "shop", "uid": "u", "labels": { "app": "web" } },
        "spec": {
            "containers": [{ "name": "c", "resources": { "limits": { "memory": "64Mi" } } }],
            "volumes": [volume]
        }
    });
    PodView::new(Arc::new(serde_json::from_value(pod).unwrap())).unwrap()
}

async fn set_up(directory: &Path, volume: serde_json::Value) -> Result<VolumePaths, Vec<MountFailure>> {
    set_up_from(FakeCluster::default(), directory, volume).await
}

async fn set_up_from(
    cluster: FakeCluster,
    directory: &Path,
    volume: serde_json::Value,
) -> Result<VolumePaths, Vec<MountFailure>> {
    let cluster = Arc::new(cluster);
    cluster.add_config_map("shop", "settings", &[("greeting", "hi"), ("color", "blue")]);
    cluster.add_secret("shop", "login", &[("password", "s3cret")]);
    let objects = Objects::new(cluster.clone());
    let directories = Directories::new(directory);
    let drivers = Arc::new(Drivers::new("amber", KubeletDir::new(directory.join("kubelet"))));
    let (pod, memory) = (pod(volume), TextMemory::new(1 << 30));
    let sources = VolumeSources {
        pod: &pod,
        objects: &objects,
        certificates: &PodCertificates::new(cluster.clone()),
        events: &Events::start(cluster.clone(), "amber", &Supervisor::default()),
        persistent: &PersistentVolumes::new(cluster.clone(), directories.clone(), drivers),
        directories: &directories,
        addresses: &Addresses::default(),
        allocatable: Allocatable::default(),
        budget: memory.budget(&pod),
        not_before: Instant::now(),
    };
    sources.set_up().await
}

#[tokio::test]
async fn projected_volumes_are_written_as_files() {
    let directory = TempDir::new().unwrap();
    let volume = json!({ "name": "all", "projected": { "defaultMode": 0o440, "sources": [
        { "configMap": { "name": "settings", "items": [{ "key": "greeting", "path": "texts/hello" }] } },
        { "secret": { "name": "login" } },
        { "downwardAPI": { "items": [
            { "path": "labels", "fieldRef": { "fieldPath": "metadata.labels" } },
            { "path": "memory", "resourceFieldRef": { "containerName": "c", "resource": "limits.memory", "divisor": "1Mi" } }
        ] } }
    ] } });
    let paths = set_up(directory.path(), volume).await.unwrap();
    let path = &paths["all"];
    assert!(path.ends_with("pods/u/volumes/kubernetes.io~projected/all"));
    for (file, expected) in
        [("texts/hello", "hi"), ("password", "s3cret"), ("labels", "app=\"web\""), ("memory", "64")]
    {
        assert_eq!(fs::read_to_string(path.join(file)).unwrap(), expected, "{file}");
    }
    let mode = fs::metadata(path.join("password")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o440);
}

#[tokio::test]
async fn missing_and_unsupported_volumes_are_refused_with_the_reason() {
    for (source, expected) in [
        (json!({ "configMap": { "name": "no" } }), "configmap \"no\" not found"),
        (json!({ "secret": { "secretName": "no" } }), "secret \"no\" not found"),
        (
            json!({ "configMap": { "name": "settings", "items": [{ "key": "x", "path": "x" }] } }),
            "configmap \"settings\" references non-existent config key: x",
        ),
        (
            json!({ "csi": { "driver": "no" } }),
            "driver name no not found in the list of registered CSI drivers",
        ),
        (
            json!({ "hostPath": { "path": "/does/not/exist", "type": "Directory" } }),
            "hostPath type check failed: /does/not/exist is not a directory",
        ),
    ] {
        let directory = TempDir::new().unwrap();
        let mut volume = source;
        volume["name"] = "v".into();
        let failures = set_up(directory.path(), volume).await.unwrap_err();
        let expected = format!("MountVolume.SetUp failed for volume \"v\" : {expected}");
        assert_eq!(failures[0].message(), expected);
    }
}

#[tokio::test]
async fn a_claim_is_mounted_once_it_is_bound() {
    let (directory, data) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let claim = |phase: &str| {
        let cluster = FakeCluster::default();
        let claim = json!({
            "metadata": { "name": "data", "uid": "c" },
            "spec": { "volumeName": "pv" }, "status": { "phase": phase },
        });
        cluster.claims.lock().push(serde_json::from_value(claim).unwrap());
        let volume = json!({
            "metadata": { "name": "pv" },
            "spec": { "claimRef": { "uid": "c" }, "local": { "path": data.path() } },
        });
        cluster.persistent_volumes.lock().push(serde_json::from_value(volume).unwrap());
        cluster
    };
    let volume = json!({ "name": "v", "persistentVolumeClaim": { "claimName": "data" } });
    let failures = set_up_from(claim("Pending"), directory.path(), volume.clone()).await.unwrap_err();
    assert_eq!(
        failures[0].message(),
        "Unable to attach or mount volumes: unmounted volumes=[v], unattached volumes=[], \
         failed to process volumes=[v]: error processing PVC shop/data: PVC is not bound"
    );
    let paths = set_up_from(claim("Bound"), directory.path(), volume.clone()).await.unwrap();
    assert_eq!(paths["v"], data.path());
    // The agent has a state record of the volume, and does not need the API.
    let paths = set_up_from(FakeCluster::default(), directory.path(), volume).await.unwrap();
    assert_eq!(paths["v"], data.path());
}

#[tokio::test]
async fn a_projected_token_is_reused_until_it_needs_renewal() {
    let directory = TempDir::new().unwrap();
    let token = json!({ "serviceAccountToken": { "path": "token", "audience": "vault" } });
    let volume = json!({ "name": "v", "projected": { "sources": [token] } });
    let read = |paths: VolumePaths| fs::read_to_string(paths["v"].join("token")).unwrap();
    let first = read(set_up(directory.path(), volume.clone()).await.unwrap());
    let second = read(set_up(directory.path(), volume).await.unwrap());
    assert_eq!(first, second);
}

#[tokio::test]
async fn a_projected_certificate_is_kept_until_a_new_one_is_issued() {
    let certificate = "-----BEGIN CERTIFICATE-----\nbGVhZg==\n-----END CERTIFICATE-----\n";
    let source = json!({ "podCertificate": {
        "signerName": "example.com/signer", "keyType": "ED25519",
        "credentialBundlePath": "all.pem", "keyPath": "key.pem", "certificateChainPath": "chain.pem",
    } });
    let volume = json!({ "name": "v", "projected": { "sources": [source] } });
    let directory = TempDir::new().unwrap();
    let failures = set_up(directory.path(), volume.clone()).await.unwrap_err();
    assert_eq!(failures[0].reason, NotReady::SetUp("credential bundle is not issued yet".into()));

    let cluster = FakeCluster::default();
    cluster.judge_certificates(json!({
        "conditions": [{
            "type": "Issued", "status": "True", "reason": "Issued", "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        }],
        "certificateChain": certificate,
    }));
    let paths = set_up_from(cluster, directory.path(), volume.clone()).await.unwrap();
    let read = |file: &str| fs::read_to_string(paths["v"].join(file)).unwrap();
    let key = read("key.pem");
    assert_eq!(read("chain.pem"), certificate);
    assert_eq!(read("all.pem"), format!("{key}{certificate}"));

    // The next agent has no record of the certificate, and its own request is still pending.
    set_up(directory.path(), volume).await.unwrap();
    assert_eq!(read("key.pem"), key);
}

#[tokio::test]
async fn trust_bundles_are_selected_by_name_or_signer() {
    let certificate = |text: &str| {
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", BASE64.encode(text))
    };
    let bundle = |name: &str, signer: Option<&str>| -> ClusterTrustBundle {
        let text = format!("of {name}\n{}", certificate(name));
        serde_json::from_value(json!({
            "metadata": { "name": name, "labels": { "tier": "live" } },
            "spec": { "signerName": signer, "trustBundle": text },
        }))
        .unwrap()
    };
    let signer = "example.com/root";
    let selector = |tier: &str| json!({ "matchLabels": { "tier": tier } });
    let none = "combination of signerName and labelSelector matched zero ClusterTrustBundles";
    for (mut source, expected) in [
        (json!({ "name": "own" }), Ok(certificate("own"))),
        (
            json!({ "name": "no" }),
            Err("while getting ClusterTrustBundle: clustertrustbundle.certificates.k8s.io \"no\" not found"),
        ),
        (json!({ "name": "no", "optional": true }), Ok(String::new())),
        (
            json!({ "signerName": signer, "labelSelector": selector("live") }),
            Ok(certificate("example.com:root:a")),
        ),
        (json!({ "signerName": signer, "labelSelector": selector("test") }), Err(none)),
        (json!({ "signerName": signer }), Err(none)),
        (json!({ "signerName": signer, "optional": true }), Ok(String::new())),
        (
            json!({ "signerName": "example.com/other", "labelSelector": {} }),
            Ok(certificate("example.com:other:a")),
        ),
    ] {
        let cluster = FakeCluster::default();
        cluster.trust_bundles.lock().extend([
            bundle("own", None),
            bundle("example.com:root:a", Some(signer)),
            bundle("example.com:other:a", Some("example.com/other")),
        ]);
        source["path"] = "ca.pem".into();
        let volume =
            json!({ "name": "v", "projected": { "sources": [{ "clusterTrustBundle": source.clone() }] } });
        let directory = TempDir::new().unwrap();
        let found = set_up_from(cluster, directory.path(), volume).await;
        let found = found.map(|paths| fs::read_to_string(paths["v"].join("ca.pem")).unwrap());
        let found = found.map_err(|failures| failures[0].reason.clone());
        assert_eq!(found, expected.map_err(|reason| NotReady::SetUp(reason.into())), "{source}");
    }
}

#[tokio::test]
async fn an_optional_config_map_that_is_missing_is_an_empty_directory() {
    let directory = TempDir::new().unwrap();
    let volume = json!({ "name": "v", "configMap": { "name": "no", "optional": true } });
    let paths = set_up(directory.path(), volume).await.unwrap();
    assert!(paths["v"].is_dir());
}

#[test]
fn sub_paths_stay_inside_their_volume() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().canonicalize().unwrap().join("v");
    let outside = path.with_file_name("outside");
    fs::create_dir(&path).unwrap();
    fs::create_dir(&outside).unwrap();
    std::os::unix::fs::symlink(&outside, path.join("out")).unwrap();
    let volume = |source: &str| -> Volume {
        serde_json::from_value(json!({ "name": "v", source: { "path": path } })).unwrap()
    };
    let mounted = |source: &str, sub_path: Option<&str>| {
        let sub_path = sub_path.map(str::to_owned);
        let mount = VolumeMount { name: "v".into(), sub_path, ..Default::default() };
        host_path_of(&volume(source), &path, &mount, &Environment::default())
    };
    let root = path.display();
    assert_eq!(mounted("emptyDir", None), Ok(format!("{root}")));
    assert_eq!(mounted("emptyDir", Some("a/b")), Ok(format!("{root}/./a/b")));
    assert_eq!(mounted("hostPath", None), Ok(format!("{root}/./")));
    assert!(path.join("a/b").is_dir());
    for left in ["../x", "out", "out/x"] {
        assert!(mounted("emptyDir", Some(left)).is_err(), "{left}");
    }
    assert_eq!(fs::read_dir(outside).unwrap().count(), 0, "nothing is made before the check");
}

#[test]
fn a_recursively_read_only_volume_is_opened_once_and_so_has_no_mounts_below_it() {
    let directory = TempDir::new().unwrap();
    let volume = serde_json::from_value(json!({ "name": "v", "emptyDir": {} })).unwrap();
    for (mode, expected) in [("Enabled", true), ("IfPossible", true), ("Disabled", false)] {
        let mount = json!({ "name": "v", "mountPath": "/v", "readOnly": true, "recursiveReadOnly": mode });
        let mount = serde_json::from_value(mount).unwrap();
        let path = host_path_of(&volume, directory.path(), &mount, &Environment::default()).unwrap();
        assert_eq!(path.ends_with("/./"), expected, "{mode}");
    }
}
