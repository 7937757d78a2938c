use std::{fs, future::poll_fn, io, path::Path, pin::pin, task::Poll};

use naru_tasks::Supervisor;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{dirs::Quotas, *};
use crate::{
    csi::{Drivers, KubeletDir},
    fakes::{FakeCluster, TempDir},
    identity::Directories,
};

const NAME: &str = "pvc-1";

#[derive(Default)]
struct FakeQuotas(Arc<Mutex<Vec<u64>>>);

impl Quotas for FakeQuotas {
    fn limit(&self, dir: &Path, bytes: u64) -> io::Result<()> {
        assert!(dir.is_dir());
        self.0.lock().push(bytes);
        Ok(())
    }
}

struct Node {
    directory: TempDir,
    cluster: Arc<FakeCluster>,
    limits: Arc<Mutex<Vec<u64>>>,
}

impl Node {
    fn new(policy: &str) -> Self {
        let cluster = FakeCluster::default();
        let class = json!({
            "metadata": { "name": "local" }, "provisioner": "naru.dev/directory", "reclaimPolicy": policy,
        });
        cluster.storage_classes.lock().push(serde_json::from_value(class).unwrap());
        Self { directory: TempDir::new().unwrap(), cluster: Arc::new(cluster), limits: Arc::default() }
    }

    /// A fresh provisioner, as after a start of the agent.
    fn provisioner(&self) -> Provisioner {
        let directories = Directories::new(self.directory.path());
        let quotas = FakeQuotas(self.limits.clone());
        let drivers = Drivers::new("amber", KubeletDir::new(self.directory.path().join("kubelet")));
        Provisioner {
            cluster: self.cluster.clone(),
            events: Events::start(self.cluster.clone(), "amber", &Supervisor::default()),
            node: "amber".into(),
            dirs: Arc::new(VolumeDirs::new(directories.provisioned_volumes(), Box::new(quotas))),
            uses: Arc::new(PersistentVolumes::new(self.cluster.clone(), directories, Arc::new(drivers))),
        }
    }

    fn volume(&self) -> Option<PersistentVolume> {
        self.cluster.persistent_volumes.lock().first().cloned()
    }

    fn set_phase(&self, phase: &str) {
        for volume in self.cluster.persistent_volumes.lock().iter_mut() {
            volume.status.get_or_insert_default().phase = Some(phase.into());
        }
    }

    fn files(&self) -> Vec<String> {
        let entries = fs::read_dir(self.directory.path().join("volumes")).into_iter().flatten().flatten();
        entries.map(|entry| entry.file_name().into_string().unwrap()).collect()
    }

    /// Takes steps until there is none left.
    async fn converge(&self, claim: Option<&PersistentVolumeClaim>) {
        let provisioner = self.provisioner();
        for _ in 0..10 {
            let volume = self.volume();
            let outcome = provisioner.step(NAME, claim, volume.as_ref()).await;
            assert!(!matches!(outcome, Outcome::Failed), "{:?}", self.cluster.event_lines());
        }
    }
}

fn claim(change: Value) -> PersistentVolumeClaim {
    let mut claim = json!({
        "metadata": { "name": "data", "namespace": "shop", "uid": "1" },
        "spec": {
            "accessModes": ["ReadWriteOnce"],
            "resources": { "requests": { "storage": "1Mi" } },
            "storageClassName": "local",
        },
    });
    naru_model::patch::apply_merge(&mut claim, &change);
    serde_json::from_value(claim).unwrap()
}

/// Polls a step at most `polls` times, then drops it, as if its process was killed. Returns whether it completed.
///
/// The step is polled or dropped only after it was woken, so no other thread is working for it then.
async fn cut_off(step: impl Future<Output = Outcome>, mut polls: usize) -> bool {
    let mut step = pin!(step);
    poll_fn(|context| {
        let Some(left) = polls.checked_sub(1) else { return Poll::Ready(false) };
        polls = left;
        step.as_mut().poll(context).map(|outcome| {
            assert!(!matches!(outcome, Outcome::Failed));
            true
        })
    })
    .await
}

/// Tests a step that is killed after every possible number of polls. `test` returns whether the step completed.
async fn killed_anywhere(test: impl AsyncFn(usize) -> bool) {
    for polls in 0.. {
        if test(polls).await {
            assert!(polls > 2, "the step has moments at which it can be killed");
            return;
        }
    }
}

#[tokio::test]
async fn a_claim_gets_a_directory_and_a_volume_for_this_node() {
    let node = Node::new("Delete");
    node.converge(Some(&claim(json!({})))).await;
    let volume = node.volume().unwrap();
    assert_eq!(naru_model::node_volumes::provider(&volume), Some("amber"));
    let spec = volume.spec.unwrap();
    assert_eq!(spec.claim_ref.unwrap().uid.as_deref(), Some("1"));
    assert_eq!(spec.capacity.unwrap()["storage"].0, "1Mi");
    assert_eq!(Path::new(&spec.local.unwrap().path), node.directory.path().join("volumes").join(NAME));
    assert_eq!((node.files(), node.limits.lock().clone()), (vec![NAME.into()], vec![1 << 20]));
}

#[tokio::test]
async fn provisioning_that_is_killed_anywhere_leaks_and_loses_nothing() {
    killed_anywhere(async |polls| {
        let node = Node::new("Delete");
        let wanted = claim(json!({}));
        let is_done = cut_off(node.provisioner().step(NAME, Some(&wanted), None), polls).await;
        // The claim still wants its volume.
        node.converge(Some(&wanted)).await;
        assert_eq!(node.files(), [NAME], "{polls}");
        assert!(node.volume().is_some(), "{polls}");

        // The claim was deleted meanwhile.
        let node = Node::new("Delete");
        cut_off(node.provisioner().step(NAME, Some(&wanted), None), polls).await;
        node.set_phase("Released");
        node.converge(None).await;
        assert!(node.files().is_empty() && node.volume().is_none(), "{polls}");
        is_done
    })
    .await;
}

#[tokio::test]
async fn deletion_that_is_killed_anywhere_goes_on() {
    killed_anywhere(async |polls| {
        let node = Node::new("Delete");
        node.converge(Some(&claim(json!({})))).await;
        fs::write(node.directory.path().join("volumes").join(NAME).join("file"), "data").unwrap();
        node.set_phase("Released");
        let is_done = cut_off(node.provisioner().step(NAME, None, node.volume().as_ref()), polls).await;
        assert!(node.volume().is_some() || node.files().is_empty(), "nobody would know of the directory");
        node.converge(None).await;
        assert!(node.files().is_empty() && node.volume().is_none(), "{polls}");
        is_done
    })
    .await;
}

#[tokio::test]
async fn retained_files_stay_even_without_their_volume() {
    let node = Node::new("Retain");
    node.converge(Some(&claim(json!({})))).await;
    node.set_phase("Released");
    node.converge(None).await;
    assert!(node.volume().is_some());
    node.cluster.persistent_volumes.lock().clear();
    node.converge(None).await;
    assert_eq!(node.files(), [NAME]);
}

#[tokio::test]
async fn a_claim_that_cannot_be_provided_says_why() {
    let node = Node::new("Delete");
    let provisioner = node.provisioner();
    let size = |size: &str| json!({ "resources": { "requests": { "storage": size } } });
    for (spec, expected) in [
        (size("1Ei"), "but the node's disk has only"),
        (json!({ "volumeMode": "Block" }), "makes directories, and no volumes with volumeMode Block"),
        (json!({ "storageClassName": "gone" }), "storageclass \"gone\" not found"),
    ] {
        let outcome = provisioner.step(NAME, Some(&claim(json!({ "spec": spec }))), None).await;
        assert!(matches!(outcome, Outcome::Failed));
        let has_event = || {
            node.cluster.event_lines().iter().any(|event| {
                event.starts_with("ProvisioningFailed: failed to provision volume with StorageClass")
                    && event.contains(expected)
            })
        };
        let emitted = async {
            while !has_event() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), emitted).await.expect(expected);
    }
    assert!(node.files().is_empty(), "{:?}", node.files());
}

#[tokio::test]
async fn a_claim_without_space_here_may_go_to_another_node() {
    let node = Node::new("Delete");
    node.cluster.storage_classes.lock()[0].volume_binding_mode = Some("WaitForFirstConsumer".into());
    let huge = claim(json!({
        "metadata": { "annotations": { SELECTED_NODE: "amber" } },
        "spec": { "resources": { "requests": { "storage": "1Ei" } } },
    }));
    node.cluster.claims.lock().push(huge.clone());
    let outcome = node.provisioner().step(NAME, Some(&huge), None).await;
    assert!(matches!(outcome, Outcome::Failed));
    assert_eq!(naru_model::storage::annotation(&node.cluster.claims.lock()[0].metadata, SELECTED_NODE), None);
}

#[tokio::test]
async fn a_claim_that_requests_more_gets_a_larger_volume_even_if_that_is_killed() {
    let bound = |granted: &str| {
        claim(json!({
            "spec": { "volumeName": NAME, "resources": { "requests": { "storage": "2Mi" } } },
            "status": { "phase": "Bound", "capacity": { "storage": granted } },
        }))
    };
    killed_anywhere(async |polls| {
        let node = Node::new("Delete");
        node.converge(Some(&claim(json!({})))).await;
        node.cluster.claims.lock().push(bound("1Mi"));
        let volume = node.volume();
        let is_done =
            cut_off(node.provisioner().step(NAME, Some(&bound("1Mi")), volume.as_ref()), polls).await;
        let seen = node.cluster.claims.lock()[0].clone();
        node.provisioner().step(NAME, Some(&seen), node.volume().as_ref()).await;
        assert_eq!(node.limits.lock().last(), Some(&(2 << 20)));
        assert_eq!(node.volume().unwrap().spec.unwrap().capacity.unwrap()["storage"].0, "2Mi");
        assert_eq!(node.cluster.claims.lock()[0].status, bound("2Mi").status, "{polls}");
        is_done
    })
    .await;
}
