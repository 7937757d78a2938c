//! A tenant that tries to fill its node's disk.

use naru_tests::{
    eventually,
    linux::{LinuxCluster, SmallDisk, image},
};
use serde_json::json;

use crate::start_pod;

#[tokio::test]
async fn a_tenant_is_stopped_before_it_fills_the_disk_in_soak() {
    let mut disk = None;
    let mut linux = LinuxCluster::start_with(&[], |cluster| {
        disk = Some(SmallDisk::mount(&cluster.data_dir(), "size=2g,mode=0755"));
    })
    .await;
    let kubectl = linux.cluster.kubectl();
    // This also fetches the image: a tenant cannot pull from a private address.
    start_pod(&kubectl, "neighbour", &json!({}), &json!({}));
    linux.cluster.naru(&["tenant", "create", "shop", "--allow-linux"]).ok();
    let check = async |name: &str, script: &str, expected: &str| {
        let metadata = json!({"name": name, "namespace": "shop"});
        let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
        let container = json!({
            "name": "main", "image": image("busybox"), "imagePullPolicy": "Never",
            "command": ["sh", "-c", format!("{script}; sleep 1000")],
            "resources": {"limits": {"memory": "2Gi", "ephemeral-storage": "8Mi"}},
            "volumeMounts": [{"name": "data", "mountPath": "/data"}],
            "securityContext": {
                "runAsUser": 1000, "runAsNonRoot": true, "allowPrivilegeEscalation": false,
                "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
            },
        });
        let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": name}});
        let pod = json!({"containers": [container], "volumes": [volume]});
        for (kind, spec) in [("PersistentVolumeClaim", claim), ("Pod", pod)] {
            kubectl.apply(
                &json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec}).to_string(),
            );
        }
        let selector = format!("--field-selector=involvedObject.name={name}");
        eventually(expected, async || {
            let events = kubectl.run(&["get", "events", "-n", "shop", &selector]).ok();
            events.contains(expected).then_some(()).ok_or(events)
        })
        .await;
    };
    let burst = "while dd if=/dev/zero bs=1M count=32 >>/data/file; do sleep 0.1; done";
    check("burst", burst, "but its size is 1Mi").await;
    check(
        "hidden",
        "exec 3>/data/file; rm /data/file; dd if=/dev/zero bs=1M count=4 >&3",
        "but its size is 1Mi",
    )
    .await;
    check("inodes", "cd /tmp; touch $(seq 1000)", "one file for each 16Ki").await;
    let volume = kubectl.run(&["get", "pvc/burst", "-n", "shop", "-o", "jsonpath={.spec.volumeName}"]).ok();
    let dir = linux.cluster.data_dir().join("nodes/naru/volumes").join(volume);
    let written = dir.join("file").metadata().unwrap().len() >> 20;
    assert!(written < 400, "the burst has left {written} MiB");
    assert_eq!(kubectl.pod_field("neighbour", ".status.phase"), "Running");

    // These files count as more than a gibibyte, in a claim that no pod uses.
    for number in 0..70_000 {
        std::fs::write(dir.join(number.to_string()), "").unwrap();
    }
    linux.cluster.stop();
    linux.cluster.up();
    check("further", "true", "enlarge or delete burst").await;
    drop(linux);
    drop(disk);
}
