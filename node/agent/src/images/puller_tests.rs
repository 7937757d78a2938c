use base64::{Engine, prelude::BASE64_STANDARD};
use naru_tasks::Supervisor;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::fakes::{FakeCluster, FakeRuntime};

struct Fixture {
    runtime: Arc<FakeRuntime>,
    cluster: Arc<FakeCluster>,
    puller: ImagePuller,
    shutdown: CancellationToken,
    _dir: tempfile::TempDir,
}

fn fixture() -> Fixture {
    let (runtime, cluster) = (Arc::new(FakeRuntime::default()), Arc::new(FakeCluster::default()));
    let shutdown = CancellationToken::new();
    let events = Events::start(cluster.clone(), "n1", &Supervisor::new(shutdown.clone()));
    let objects = Arc::new(Objects::new(cluster.clone()));
    let dir = tempfile::tempdir().unwrap();
    let puller =
        ImagePuller::new(runtime.clone(), cluster.clone(), objects, events, dir.path().join("pulls.json"));
    Fixture { runtime, cluster, puller, shutdown, _dir: dir }
}

impl Fixture {
    /// Ensures an image for a pod that is created now.
    async fn ensure(&self, image: &str, policy: &str) -> Result<String, String> {
        let pod = pod(image, policy, self.cluster.revision());
        let result = self.puller.ensure(&pod, &pod.containers()[0], Role::Main).await;
        result.map_err(|missing| format!("{}: {}", missing.waiting.reason, missing.waiting.message))
    }

    async fn has_event(&self, line: &str) -> bool {
        let deadline = Instant::now() + Duration::from_secs(5);
        while Instant::now() < deadline {
            if self.cluster.event_lines().iter().any(|event| event.starts_with(line)) {
                return true;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        false
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

fn pod(image: &str, policy: &str, revision: u64) -> PodView {
    let pod = json!({
        "metadata": { "name": "web", "namespace": "shop", "uid": "u", "resourceVersion": revision.to_string() },
        "spec": {
            "containers": [{ "name": "c", "image": image, "imagePullPolicy": policy }],
            "imagePullSecrets": [{ "name": "registry" }]
        }
    });
    PodView::new(Arc::new(serde_json::from_value(pod).unwrap())).unwrap()
}

#[tokio::test]
async fn the_cluster_s_store_comes_before_registries() {
    let fixture = fixture();
    fixture.cluster.offer_image("hello", "sha256:aa");
    assert_eq!(fixture.ensure("hello", "Never").await.as_deref(), Ok("sha256:aa"));
    assert_eq!(fixture.runtime.calls(), ["import hello of 1 chunks"]);
    assert!(fixture.has_event("Pulling: Pulling image \"hello\"").await);
    assert!(fixture.has_event("Pulled: Successfully pulled image \"hello\" in ").await);
}

#[tokio::test]
async fn a_container_image_comes_as_an_archive() {
    let fixture = fixture();
    fixture.cluster.offer_archive("nginx", "sha256:aa", "sha256:0a");
    // The fake runtime returns the digest of what it was sent.
    assert_eq!(fixture.ensure("docker.io/library/nginx", "IfNotPresent").await.as_deref(), Ok("sha256:0a"));
}

#[tokio::test]
async fn a_node_downloads_the_layers_that_the_namespace_has_not_brought_to_it() {
    let fixture = fixture();
    let offer = |path: &str, layers: &[&str]| {
        let digest = format!("sha256:{}", "a".repeat(64));
        let name = format!("naru.internal/{path}@{digest}");
        fixture.cluster.offer_layered(&name, &digest, layers);
        name
    };
    // The fake sends a chunk for each layer, and one for the archive.
    let imports =
        |name: &str, layers: usize| fixture.runtime.count(&format!("import {name} of {} chunks", layers + 1));
    fixture.runtime.add_image(&offer("bank/web", &["base"]), "sha256:00");
    for (path, downloaded) in [("shop/one", 2), ("shop/two", 1)] {
        let name = offer(path, &["base", path]);
        fixture.ensure(&name, "IfNotPresent").await.unwrap();
        assert_eq!(imports(&name, downloaded), 1, "{:?}", fixture.runtime.calls());
    }

    fixture.runtime.ignores_stored_layers.store(true, std::sync::atomic::Ordering::Relaxed);
    let name = offer("shop/three", &["base", "three"]);
    fixture.ensure(&name, "IfNotPresent").await.unwrap();
    assert_eq!((imports(&name, 1), imports(&name, 2)), (1, 1));
}

#[tokio::test]
async fn an_imported_image_is_used_with_every_pull_policy() {
    let fixture = fixture();
    fixture.runtime.add_image("hello", "sha256:00");
    assert_eq!(fixture.ensure("hello", "IfNotPresent").await.as_deref(), Ok("sha256:00"));
    for (policy, digest) in [("IfNotPresent", "sha256:aa"), ("Never", "sha256:bb"), ("Always", "sha256:cc")] {
        fixture.cluster.offer_image("hello", digest);
        assert_eq!(fixture.ensure("hello", policy).await.as_deref(), Ok(digest));
        assert_eq!(fixture.ensure("hello", policy).await.as_deref(), Ok(digest));
    }
    assert_eq!(fixture.runtime.count("import hello of 1 chunks"), 3);
    assert!(fixture.has_event("Pulled: Container image \"hello\" already present on machine").await);
}

#[tokio::test]
async fn a_present_image_is_used_while_the_api_server_is_unreachable() {
    let fixture = fixture();
    fixture.cluster.is_away.store(true, std::sync::atomic::Ordering::Relaxed);
    fixture.runtime.add_image("hello", "sha256:00");
    assert_eq!(fixture.ensure("hello", "IfNotPresent").await.as_deref(), Ok("sha256:00"));
    let message = "ErrImagePull: the cluster's image store cannot be queried for it: connection refused";
    assert_eq!(fixture.ensure("other", "IfNotPresent").await, Err(message.into()));
}

#[tokio::test]
async fn importing_an_image_ends_the_back_off_of_waiting_pods() {
    let fixture = fixture();
    fixture.runtime.fail_pull("late", "no such host");
    for policy in ["IfNotPresent", "Never"] {
        fixture.ensure("late", policy).await.unwrap_err();
    }
    let (sender, mut notified) = tokio::sync::mpsc::unbounded_channel();
    let import = async {
        fixture.cluster.offer_image("late", "sha256:aa");
        assert_eq!(notified.recv().await.as_deref(), Some("u"));
        assert_eq!(fixture.ensure("late", "IfNotPresent").await.as_deref(), Ok("sha256:aa"));
    };
    tokio::select! {
        () = fixture.puller.follow(|uid| sender.send(uid.to_owned()).unwrap()) => unreachable!("it follows for ever"),
        () = import => (),
    }
}

#[tokio::test]
async fn an_imported_file_is_fetched_before_a_pod_needs_it() {
    let fixture = fixture();
    fixture.cluster.offer_archive("nginx", "sha256:bb", "sha256:0b");
    fixture.cluster.offer_image("hello", "sha256:aa");
    let fetched = async {
        let deadline = Instant::now() + Duration::from_secs(5);
        while fixture.runtime.image_status("hello").await.unwrap().is_none() {
            assert!(Instant::now() < deadline, "nobody fetches the file");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        () = fixture.puller.follow(|_| ()) => unreachable!("it follows for ever"),
        () = fetched => (),
    }
    assert_eq!(fixture.ensure("hello", "Always").await.as_deref(), Ok("sha256:aa"));
    assert_eq!(fixture.runtime.calls(), ["import hello of 1 chunks"]);
}

#[tokio::test]
async fn the_error_for_a_missing_short_name_explains_how_to_import_it() {
    let fixture = fixture();
    let missing = "the cluster's image store has no image \"web:v1\"; to put it there: naru image import FILE \
                   --name web:v1; the pull from docker.io failed: no such host";
    fixture.runtime.fail_pull("web:v1", "no such host");
    assert_eq!(fixture.ensure("web:v1", "IfNotPresent").await, Err(format!("ErrImagePull: {missing}")));
    let refused = RuntimeError::new(tonic::Code::NotFound, "not found");
    assert_eq!(fixture.puller.explain("example.com/web:v1", refused), "not found");
}

#[tokio::test]
async fn with_pull_policy_never_a_missing_image_is_an_error() {
    let fixture = fixture();
    let message = "ErrImageNeverPull: Container image \"x\" is not present with pull policy of Never";
    assert_eq!(fixture.ensure("x", "Never").await, Err(message.into()));
    assert!(fixture.has_event("Failed: Error: ErrImageNeverPull").await);
    assert!(fixture.runtime.calls().is_empty());
}

#[tokio::test]
async fn a_failed_pull_backs_off_with_the_registry_s_reason() {
    let fixture = fixture();
    fixture.runtime.fail_pull("example.com/x:1", "example.com/x:1: manifest unknown");
    let first = fixture.ensure("example.com/x:1", "IfNotPresent").await;
    assert_eq!(first, Err("ErrImagePull: example.com/x:1: manifest unknown".into()));
    let second = fixture.ensure("example.com/x:1", "IfNotPresent").await;
    let expected = "ImagePullBackOff: Back-off pulling image \"example.com/x:1\": ErrImagePull: example.com/x:1: \
                    manifest unknown";
    assert_eq!(second, Err(expected.into()));
    assert_eq!(fixture.runtime.count("pull example.com/x:1"), 1);
    assert!(fixture.has_event("Failed: Failed to pull image \"example.com/x:1\"").await);
    assert!(fixture.has_event("BackOff: Back-off pulling image \"example.com/x:1\"").await);
}

#[tokio::test]
async fn a_thousand_pods_cost_one_pull() {
    let fixture = fixture();
    fixture.cluster.offer_image("hello", "sha256:aa");
    let pulls = (0..1000).map(|_| fixture.ensure("hello", "IfNotPresent"));
    let results = futures::future::join_all(pulls).await;
    assert!(results.iter().all(|result| result.as_deref() == Ok("sha256:aa")));
    assert_eq!(fixture.runtime.calls().len(), 1);
}

#[tokio::test]
async fn pull_secrets_are_used_for_the_registry_they_name() {
    let fixture = fixture();
    let config = json!({ "auths": {
        "https://other.example/": { "auth": BASE64_STANDARD.encode("eve:x") },
        "example.com": { "auth": BASE64_STANDARD.encode("ann:pw") }
    } });
    fixture.cluster.add_secret("shop", "registry", &[(".dockerconfigjson", &config.to_string())]);
    fixture.ensure("example.com/x:1", "IfNotPresent").await.unwrap();
    assert_eq!(fixture.runtime.calls(), ["pull example.com/x:1 as ann"]);
}

#[tokio::test]
async fn an_image_of_the_cluster_is_found_by_its_digest() {
    let (fixture, digest) = (fixture(), format!("sha256:{}", "a".repeat(64)));
    fixture.cluster.offer_image("web:v1", &digest);
    assert_eq!(fixture.ensure(&format!("web@{digest}"), "Never").await, Ok(digest));
}

#[tokio::test]
async fn a_name_with_a_digest_is_never_another_image_of_the_cluster() {
    let fixture = fixture();
    let name = format!("example.com/web@sha256:{}", "a".repeat(64));
    fixture.cluster.offer_image(&name, "sha256:bb");
    let error = fixture.ensure(&name, "Never").await.unwrap_err();
    assert!(error.starts_with("ErrImageNeverPull"), "{error}");
}

#[test]
fn durations_read_as_go_s() {
    for (millis, expected) in
        [(7, "7ms"), (1000, "1s"), (1234, "1.234s"), (1500, "1.5s"), (123_456, "2m3.456s")]
    {
        assert_eq!(go_millis(Duration::from_millis(millis)), expected);
    }
}

#[tokio::test]
async fn only_the_pods_of_its_namespace_get_an_image() {
    let (fixture, digest) = (fixture(), format!("sha256:{}", "ab".repeat(32)));
    let [own, other] = ["shop", "bank"].map(|namespace| image_name::namespaced(namespace, "web", &digest));
    fixture.cluster.offer_image(&other, &digest);
    fixture.runtime.add_image(&other, &digest);
    for name in [other.clone(), format!("docker.io/{other}"), other.replace('@', ":v1@")] {
        let error = fixture.ensure(&name, "IfNotPresent").await.unwrap_err();
        assert!(error.contains("belongs to the namespace \"bank\""), "{error}");
    }
    // The node's copy does not count: it may be that of a deleted namespace with the same name.
    fixture.runtime.add_image(&own, &digest);
    let error = fixture.ensure(&own, "IfNotPresent").await.unwrap_err();
    assert!(error.contains("upload it again"), "{error}");
    fixture.cluster.offer_image(&own, &digest);
    assert_eq!(fixture.ensure(&own, "Always").await, Ok(digest));
    assert!(fixture.runtime.calls().is_empty(), "no registry is queried");
}

#[tokio::test]
async fn the_node_s_copy_goes_with_the_image_of_a_namespace() {
    let fixture = fixture();
    let [kept, gone] = ["kept", "gone"].map(|name| image_name::namespaced("shop", name, "sha256:aa"));
    for name in [kept.as_str(), gone.as_str(), "pulled"] {
        fixture.runtime.add_image(name, "sha256:aa");
    }
    fixture.cluster.offer_image(&kept, "sha256:aa");
    let removed = async {
        while fixture.runtime.image_status(&gone).await.unwrap().is_some() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        () = fixture.puller.follow(|_| ()) => unreachable!("it follows for ever"),
        removed = tokio::time::timeout(Duration::from_mins(1), removed) => removed.unwrap(),
    }
    assert_eq!(fixture.runtime.list_images().await.unwrap().len(), 2);
}

#[tokio::test]
async fn the_policy_always_reuses_no_pull_from_before_the_pod() {
    let fixture = fixture();
    for pulls in 1..=2 {
        fixture.ensure("example.com/x:1", "Always").await.unwrap();
        assert_eq!(fixture.runtime.count("pull example.com/x:1"), pulls);
    }
}
