//! Messages of Queues, to and from Linux containers.

use std::{collections::BTreeMap, fs};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use naru_tests::{
    Namespace,
    api::Api,
    eventually,
    linux::{LinuxCluster, image},
    signal,
};
use ring::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::{ready, start_pod};

/// Serves a CGI script, which writes its request's headers and body to `/tmp/request`.
const SERVER: &str = r#"
mkdir /tmp/cgi-bin
cat > /tmp/cgi-bin/mail <<'END'
#!/bin/sh
{ env; printf BODY=; head -c "$CONTENT_LENGTH"; } > /tmp/next && mv /tmp/next /tmp/request
printf 'Content-Type: text/plain\r\n\r\n'
END
chmod +x /tmp/cgi-bin/mail
exec httpd -f -p 8098 -h /tmp
"#;

const DENY_ALL: &str = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny}, \
                        spec: {podSelector: {}, policyTypes: [Ingress]}}";

/// The claims of a token, if it has the signature of this JSON Web Key.
fn verified_claims(token: &str, key: &Value) -> Value {
    let decode = |text: &str| URL_SAFE_NO_PAD.decode(text).expect("base64");
    let [x, y] = ["x", "y"].map(|name| decode(key[name].as_str().expect("a coordinate")));
    let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, [vec![4], x, y].concat());
    let (signed, signature) = token.rsplit_once('.').expect("a signature");
    key.verify(signed.as_bytes(), &decode(signature)).expect("the cluster has signed it");
    serde_json::from_slice(&decode(signed.split_once('.').expect("claims").1)).expect("JSON")
}

#[tokio::test]
async fn a_linux_handler_gets_a_cloud_event_with_a_token_that_it_can_verify() {
    let namespace = Namespace::create_with_linux();
    let (kubectl, api) = (namespace.kubectl(), Api::of(&namespace).await);
    kubectl.apply(DENY_ALL);
    let probe = json!({"tcpSocket": {"port": 8098}, "periodSeconds": 1});
    let main = json!({"command": ["sh", "-c", SERVER], "readinessProbe": probe});
    let mut ids = Vec::new();
    for (name, is_on_host) in [("mail", false), ("host", true)] {
        start_pod(&kubectl, name, &json!({"hostNetwork": is_on_host}), &main);
        kubectl.run(&["label", "pod", name, &format!("app={name}")]).ok();
        kubectl.apply(&format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: {name}}}, \
             spec: {{selector: {{app: {name}}}, ports: [{{port: 80, targetPort: 8098}}]}}}}\n---\n\
             {{apiVersion: naru.dev/v1alpha1, kind: Queue, metadata: {{name: {name}}}, \
             spec: {{target: {{service: {name}, path: /cgi-bin/mail}}}}}}"
        ));
        let path = format!("/apis/data.naru.dev/v1/namespaces/{namespace}/queues/{name}/messages");
        ids.push(
            api.send("POST", &path, &[("content-type", "text/plain")], "hello").await.expect(202)["id"]
                .clone(),
        );
    }

    let request = eventually("the handler has the message", async || {
        let output = kubectl.run(&["exec", "mail", "--", "cat", "/tmp/request"]);
        if output.stdout.is_empty() { Err(output.stderr) } else { Ok(output.stdout) }
    })
    .await;
    let request: BTreeMap<_, _> = request.lines().filter_map(|line| line.split_once('=')).collect();
    for (name, expected) in [
        ("BODY", "hello"),
        ("CONTENT_TYPE", "text/plain"),
        ("HTTP_CE_SPECVERSION", "1.0"),
        ("HTTP_CE_ID", ids[0].as_str().expect("an id")),
        ("HTTP_CE_SOURCE", &format!("/apis/naru.dev/v1alpha1/namespaces/{namespace}/queues/mail")),
        ("HTTP_CE_TYPE", "dev.naru.queue.message"),
        ("HTTP_NARU_ATTEMPT", "1"),
    ] {
        assert_eq!(request.get(name), Some(&expected), "{request:?}");
    }
    request["HTTP_CE_TIME"].parse::<jiff::Timestamp>().expect("a time");
    let token = request["HTTP_NARU_DELIVERY_TOKEN"];
    let claims = verified_claims(token, &api.get("/openid/v1/jwks").await.expect(200)["keys"][0]);
    assert_eq!(claims["aud"], json!([format!("naru.dev/queues/{namespace}/mail")]));
    assert_eq!(claims["sub"], format!("system:queue:{namespace}:mail"));
    let spec = json!({"token": token, "audiences": claims["aud"]});
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": spec});
    let review = api.post("/apis/authentication.k8s.io/v1/tokenreviews", &review).await.expect(201);
    assert_ne!(review["status"]["authenticated"], true);

    // On the host's network, the port could be any program's.
    eventually("the Queue says why it does not deliver", async || {
        let queue =
            api.get(&format!("/apis/naru.dev/v1alpha1/namespaces/{namespace}/queues/host")).await.expect(200);
        let status = queue["status"].to_string();
        if status.contains("hostNetwork") { Ok(()) } else { Err(status) }
    })
    .await;
}

#[tokio::test]
async fn a_pod_that_may_reach_nothing_else_sends_messages_also_after_the_runtime_is_replaced() {
    let linux = LinuxCluster::start().await;
    let kubectl = linux.cluster.kubectl();
    kubectl.apply(&format!(
        "{{apiVersion: naru.dev/v1alpha1, kind: Queue, metadata: {{name: shop.mail}}, spec: {{target: {{service: none}}}}}}\n---\n\
         {{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: only-dns}}, \
         spec: {{podSelector: {{}}, policyTypes: [Ingress, Egress], egress: [{{ports: [{{port: 53, protocol: UDP}}]}}]}}}}\n---\n\
         {{apiVersion: v1, kind: Pod, metadata: {{name: shop, annotations: {{wasm.naru.dev/queues: shop}}}}, \
         spec: {{terminationGracePeriodSeconds: 0, containers: [{{name: main, image: '{}', command: [sleep, '1000']}}]}}}}",
        image("busybox")
    ));
    ready(&kubectl, "shop");
    start_pod(&kubectl, "other", &json!({}), &json!({}));
    let send = |pod: &str| {
        kubectl.run(&["exec", pod, "--", "wget", "-qO-", "--post-data=a", "http://queue.naru.internal/mail"])
    };
    assert!(send("shop").ok().starts_with(r#"{"id":"#));
    assert!(send("other").refused().contains("bad address"));

    let pid = fs::read_to_string(linux.cluster.data_dir().join("nodes/naru/runtime/runtime.pid")).unwrap();
    signal(pid.trim().parse().unwrap(), Signal::KILL);
    eventually("the next runtime takes the pod's messages", async || {
        let output = send("shop");
        if output.stdout.starts_with(r#"{"id":"#) { Ok(()) } else { Err(output.stderr) }
    })
    .await;
    assert_eq!(kubectl.pod_field("shop", ".status.containerStatuses[0].restartCount"), "0");
}
