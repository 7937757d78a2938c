//! A tenant tries to fill the control plane's memory, and to reserve more than its quota.

use naru_tests::{CommandOutput, applications::assert_matches, eventually, raw_client::Target};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};

use super::fixture::{Fixture, Tenant};

fn create(tenant: &Tenant, object: &Value) -> CommandOutput {
    tenant.kubectl.run_with(&["create", "--validate=false", "-f", "-"], &object.to_string())
}

fn large_map(name: &str) -> Value {
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name }, "data": { "k": "x".repeat(900 << 10) } })
}

pub async fn objects_are_bounded_in_size_and_depth(fixture: &mut Fixture) {
    let tenant = fixture.tenant("hoarder", "--objects 2Mi");
    let event = |name: &str| {
        json!({
            "apiVersion": "v1", "kind": "Event", "metadata": { "name": name },
            "involvedObject": { "namespace": "hoarder" }, "message": "x".repeat(400 << 10),
        })
    };
    create(&tenant, &event("a")).ok();
    assert_matches(
        &create(&tenant, &event("b")).refused(),
        "*naru.dev/object-bytes for events*limited: 512Ki*",
    );
    create(&tenant, &large_map("a")).ok();
    assert_matches(&create(&tenant, &large_map("b")).refused(), "*naru.dev/object-bytes,*limited: 2Mi*");
    fixture.admin.naru("tenant create hoarder --objects 3Mi").ok();
    create(&tenant, &large_map("b")).ok();

    let fields = (0..118).fold(json!({}), |inner, _| json!({ "f:a": inner }));
    let application = json!({
        "apiVersion": "naru.dev/v1alpha1", "kind": "Application", "metadata": { "name": "deep" },
        "spec": { "image": "guest:v1", "podTemplatePatch": { "metadata": { "managedFields": [{ "fieldsV1": fields }] } } },
    });
    assert_matches(&create(&tenant, &application).refused(), "*levels deep; the limit is 100*");
    fixture.admin.naru("status -n hoarder").ok();
}

pub async fn stalled_bodies_take_only_their_tenant_s_share(fixture: &mut Fixture) {
    async fn status(stream: &mut (impl AsyncRead + Unpin)) -> String {
        let mut line = [0; "HTTP/1.1 200".len()];
        stream.read_exact(&mut line).await.unwrap();
        String::from_utf8_lossy(&line).into_owned()
    }
    fixture.tenant("staller", "");
    let target = Target::from_kubeconfig(&fixture.hosts[0].kubeconfig());
    let post = async |tenant: &str, length: usize, rest: &str| {
        let request = format!(
            "POST /api/v1/namespaces/{tenant}/configmaps?dryRun=All HTTP/1.1\r\nHost: {}\r\n\
             Impersonate-User: system:serviceaccount:naru-access:owner.{tenant}\r\nContent-Length: {length}\r\n{rest}",
            target.authority()
        );
        let mut stream = target.tls(&[b"http/1.1"]).await;
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
        (status(&mut stream).await, stream)
    };
    let body = large_map("a").to_string();
    let complete = format!("\r\n{body}");
    let mut stalled = Vec::new();
    for _ in 0..21 {
        // The server requests the body once it has charged it.
        let (status, stream) = post("staller", 3 << 20, "Expect: 100-continue\r\n\r\n").await;
        assert_eq!(status, "HTTP/1.1 100");
        stalled.push(stream);
    }
    assert_eq!(post("staller", body.len(), &complete).await.0, "HTTP/1.1 429");
    assert_eq!(post("neighbour", body.len(), &complete).await.0, "HTTP/1.1 201");
    drop(stalled);
}

pub async fn sizes_hold_and_are_compared_with_the_cluster(fixture: &mut Fixture) {
    let tenant = fixture.tenant("sized", "--pods 3 --memory 1Gi --allow-linux");
    let warnings = |flags: &str| {
        let changed = fixture.admin.naru(&format!("tenant create sized {flags}"));
        assert_eq!(changed.code, 0, "{}", changed.stderr);
        changed.stderr
    };
    assert_matches(
        &warnings("--cpu 9000 --data 1Ti"),
        "*sized alone can fill*9000 (--cpu)*--max-data-size 16Gi*",
    );
    assert_matches(&warnings("--cpu 2 --data 1Gi --node-selector pool=none"), "*no node can run*");

    let size = |cpu: &str| json!({ "requests": { "cpu": cpu }, "limits": { "cpu": "2" } });
    let pod = |name: &str| {
        let context = json!({
            "runAsNonRoot": true, "seccompProfile": { "type": "RuntimeDefault" },
            "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] },
        });
        let container = json!({ "name": "c", "image": "guest:v1", "securityContext": context, "resources": size("1500m") });
        json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name }, "spec": { "containers": [container] } })
    };
    create(&tenant, &pod("a")).ok();
    // No node gets the pod, so the test reports its status, as a node would that is slow to shrink it.
    let patch = |subresource: &str, patch: Value| {
        fixture
            .kubectl
            .run(&["patch", "pod/a", "-n", "sized", "--subresource", subresource, "-p", &patch.to_string()])
            .ok();
    };
    let report = |cpu: &str| {
        patch(
            "status",
            json!({ "status": { "containerStatuses": [{ "name": "c", "resources": size(cpu) }] } }),
        );
    };
    report("1500m");
    patch("resize", json!({ "spec": { "containers": [{ "name": "c", "resources": size("200m") }] } }));
    // A change of the quota returns only after its usage has been counted again.
    warnings("--pods 4");
    assert_matches(&create(&tenant, &pod("b")).refused(), "*used: requests.cpu=1500m*");
    report("200m");
    tenant.kubectl.eventually_is("quota/tenant", r".status.used.requests\.cpu", "200m").await;
    assert_matches(
        &fixture.admin.naru("tenant ls").ok(),
        "*sized *active *1/4 *0.2/2 *256Mi/1Gi *0/10Gi *0/1Gi */32Mi *yes *pool=none*",
    );
    let is_reported = async || {
        let tenants: Vec<Value> =
            serde_json::from_str(&fixture.admin.naru("tenant ls -o json").ok()).unwrap();
        let neighbour = tenants.iter().find(|tenant| tenant["name"] == "neighbour").unwrap();
        let used = neighbour["used"]["naru.dev/object-bytes"].as_str().unwrap();
        (used != "0").then_some(()).ok_or("no bytes")
    };
    eventually("the bytes of the neighbour's objects are reported", is_reported).await;
}
