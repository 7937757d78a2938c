//! The CPU time of a tenant's Linux containers.

use naru_tests::{
    eventually,
    linux::{LinuxCluster, image},
};
use serde_json::{Value, json};

use crate::start_pod;

#[tokio::test]
async fn a_container_is_charged_until_its_exit_in_soak() {
    let linux = LinuxCluster::start().await;
    let kubectl = linux.cluster.kubectl();
    // This also fetches the image: a tenant cannot pull from a private address.
    start_pod(&kubectl, "neighbour", &json!({}), &json!({}));
    linux.cluster.naru(&["tenant", "create", "shop", "--allow-linux"]).ok();
    let use_two_seconds =
        "while read nanos rest </proc/self/schedstat; [ $nanos -lt 2000000000 ]; do :; done";
    let container = json!({
        "name": "main", "image": image("busybox"), "imagePullPolicy": "Never",
        "command": ["sh", "-c", use_two_seconds],
        "securityContext": {
            "runAsUser": 1000, "runAsNonRoot": true, "allowPrivilegeEscalation": false,
            "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
        },
    });
    let (metadata, spec) = (
        json!({"name": "job", "namespace": "shop"}),
        json!({"containers": [container], "restartPolicy": "Never"}),
    );
    kubectl
        .apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}).to_string());
    let micros = eventually("all CPU time is stored", async || {
        let usage = linux.cluster.naru(&["tenant", "usage", "shop", "-o", "json"]).ok();
        let micros = serde_json::from_str::<Value>(&usage).unwrap()["total"]["cpuMicroseconds"].as_u64();
        micros.filter(|micros| *micros >= 1_990_000).ok_or(usage)
    })
    .await;
    assert!(micros < 2_500_000, "{micros}");
}
