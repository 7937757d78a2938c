//! The cluster's key-value store, through `naru kv`, the API and the pods' protocol.

use std::{fs, path::Path, process::Command};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use futures::future::join_all;
use naru_keyvalue_client::{Access, Client, Error, MAX_VALUE_BYTES, TOKEN_AUDIENCE};
use naru_tests::{
    Cluster, Options,
    api::Api,
    applications::Guest,
    eventually, guest,
    hosts::{Host, Network},
    members::{NAMES, leader},
};
use serde_json::{Value, json};

const STORES: &str = "/apis/keyvalue.naru.dev/v1/namespaces/shop/stores";
pub const SHOP: &str = "/api/v1/namespaces/shop";

/// Creates the namespace `shop` with the pod `web`, which never runs.
pub async fn create_shop(api: &Api) {
    api.post("/api/v1/namespaces", &json!({ "metadata": { "name": "shop" } })).await.expect(201);
    api.post(&format!("{SHOP}/serviceaccounts"), &json!({ "metadata": { "name": "web" } })).await.expect(201);
    let containers = json!([{ "name": "web", "image": "web:v1" }]);
    let spec = json!({ "schedulerName": "none", "serviceAccountName": "web", "containers": containers });
    api.post(&format!("{SHOP}/pods"), &json!({ "metadata": { "name": "web" }, "spec": spec }))
        .await
        .expect(201);
}

pub async fn token(api: &Api, audiences: &[&str], is_bound: bool) -> String {
    let pod = is_bound.then(|| json!({ "apiVersion": "v1", "kind": "Pod", "name": "web" }));
    let request = json!({ "spec": { "audiences": audiences, "boundObjectRef": pod } });
    let response = api.post(&format!("{SHOP}/serviceaccounts/web/token"), &request).await.expect(201);
    response["status"]["token"].as_str().expect("a token").into()
}

/// A pod's access to the servers of these kubeconfigs.
pub fn pod_access(kubeconfigs: &[impl AsRef<Path>], token: &str) -> Access {
    let mut access = Access { servers: Vec::new(), ca_certificates: Vec::new(), token: token.into() };
    for path in kubeconfigs {
        let file = kube::config::Kubeconfig::read_from(path).expect("a kubeconfig");
        let config = kube::Config::try_from(file).expect("a configuration");
        access.servers.extend(config.cluster_url.authority().map(ToString::to_string));
        access.ca_certificates = config.root_cert.expect("a CA");
    }
    access
}

fn pod_client(kubeconfigs: &[impl AsRef<Path>], token: &str) -> Client {
    let access = pod_access(kubeconfigs, token);
    Client::new(move || std::future::ready(Ok(access.clone())))
}

pub async fn eventually_status(api: &Api, path: &str, headers: &[(&str, &str)], status: u16) {
    eventually(&format!("{path} responds with {status}"), async || {
        let reply = api.send("GET", path, headers, "").await;
        if reply.status == status { Ok(()) } else { Err(reply.status) }
    })
    .await;
}

async fn check_roles(api: &Api) {
    let (keys, value) = (format!("{STORES}/default/keys"), format!("{STORES}/default/values?key=visits"));
    let batch = format!("{STORES}/default/values");
    for (role, allowed, status) in [("view", STORES, 403), ("edit", &keys, 200)] {
        let binding = json!({
            "metadata": { "name": role },
            "roleRef": { "kind": "ClusterRole", "name": role },
            "subjects": [{ "kind": "User", "name": role }],
        });
        api.post("/apis/rbac.authorization.k8s.io/v1/namespaces/shop/rolebindings", &binding)
            .await
            .expect(201);
        let user = [("impersonate-user", role)];
        eventually_status(api, allowed, &user, 200).await;
        for (method, path, body) in [
            ("GET", &keys, ""),
            ("GET", &value, ""),
            ("PATCH", &value, r#"{"increment": 0}"#),
            ("GET", &batch, ""),
            ("PATCH", &batch, r#"{"deleteAll": ["other"]}"#),
            ("DELETE", &value, ""),
            ("PUT", &value, "1"),
        ] {
            assert_eq!(api.send(method, path, &user, body).await.status, status, "{role}: {method} {path}");
            assert_eq!(api.send(method, &path.replace("shop", "default"), &user, body).await.status, 403);
        }
    }
}

#[tokio::test]
async fn batches_export_and_restore_many_keys_and_large_values() {
    let cluster = Cluster::start();
    let api = Api::of(&cluster).await;
    create_shop(&api).await;
    let path = format!("{STORES}/web/values");
    let write = async |body: Value| api.send("PATCH", &path, &[], body.to_string()).await;
    let set =
        async |entries: Vec<(String, Value)>| write(json!({ "setAll": Value::from_iter(entries) })).await;
    let small = |number: usize| {
        (format!("\"é/{number}"), json!({ "value": "AAAA", "expiresAt": 1_u64 << 35, "metadata": "m" }))
    };
    for range in [0..1000, 1000..1200] {
        set(range.map(small).collect()).await.expect(200);
    }
    for number in 0..5 {
        let entry = json!({ "value": BASE64.encode(vec![number; MAX_VALUE_BYTES]) });
        set(vec![(format!("large{number}"), entry)]).await.expect(200);
    }
    set((2000..3001).map(small).collect()).await.refused(400, "BadRequest");
    set(vec![small(2000), ("late".into(), json!({ "value": "", "expiresAt": u64::MAX }))])
        .await
        .refused(400, "BadRequest");

    let file = |name: &str| cluster.temp_dir().join(name).display().to_string();
    let export = |name: &str| {
        let report = cluster.naru(&["kv", "export", &file(name), "--store=web", "-n=shop"]).ok();
        assert!(report.contains(": 1205 ("), "{report}");
        fs::read(file(name)).unwrap()
    };
    let before = export("before");
    cluster.naru(&["snapshot", "save", &file("snapshot")]).ok();
    write(json!({ "deleteAll": ["large0", small(7).0] })).await.expect(200);
    set((2000..3000).map(small).collect()).await.expect(200);
    cluster.naru(&["snapshot", "restore", &file("snapshot"), "--app=web", "-n=shop", "--yes"]).ok();
    let is_same = export("after") == before;
    assert!(is_same);

    // A page would show keys to one who may only read the values of keys that they know.
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/shop";
    let rules =
        json!([{ "apiGroups": ["keyvalue.naru.dev"], "resources": ["stores/values"], "verbs": ["get"] }]);
    api.post(&format!("{rbac}/roles"), &json!({ "metadata": { "name": "values" }, "rules": rules }))
        .await
        .expect(201);
    let binding = json!({
        "metadata": { "name": "values" },
        "roleRef": { "kind": "Role", "name": "values" },
        "subjects": [{ "kind": "User", "name": "kim" }],
    });
    api.post(&format!("{rbac}/rolebindings"), &binding).await.expect(201);
    let kim = [("impersonate-user", "kim")];
    eventually_status(&api, &format!("{path}?key=large0"), &kim, 200).await;
    api.send("GET", &path, &kim, "").await.refused(403, "Forbidden");
}

async fn check_quota(api: &Api, client: &Client) {
    let quota =
        json!({ "metadata": { "name": "small" }, "spec": { "hard": { "naru.dev/key-value-bytes": "1Ki" } } });
    api.post(&format!("{SHOP}/resourcequotas"), &quota).await.expect(201);
    let reply = api.send("PUT", &format!("{STORES}/default/values?key=new"), &[], "1").await;
    assert!(reply.refused(403, "Forbidden").contains("quota of 1024 bytes"));
    eventually("the quota applies to an open connection", async || {
        client.delete("default", "new").await.expect("deleting is always possible");
        let result = client.increment("default", "new", 1).await;
        if matches!(result, Err(Error::QuotaExceeded(_))) { Ok(()) } else { Err(format!("{result:?}")) }
    })
    .await;
    client.delete("default", "large").await.expect("space is freed");
    assert_eq!(client.increment("default", "new", 1).await, Ok(1));
    let bytes = api.get(STORES).await.expect(200)["stores"]["default"]["bytes"].to_string();
    eventually("the quota's status has the usage", async || {
        let quota: Value = api.get(&format!("{SHOP}/resourcequotas/small")).await.expect(200);
        if quota["status"]["used"]["naru.dev/key-value-bytes"] == *bytes { Ok(()) } else { Err(quota) }
    })
    .await;
}

#[tokio::test]
async fn values_belong_to_the_pods_and_editors_of_their_namespace() {
    let cluster = Cluster::start();
    let api = Api::of(&cluster).await;
    create_shop(&api).await;
    let (own, for_api) = (token(&api, &[TOKEN_AUDIENCE], true).await, token(&api, &[], true).await);
    let signature = for_api.rsplit_once('.').expect("a JWT").1;
    let forged = format!("{}.{signature}", own.rsplit_once('.').expect("a JWT").0);
    for wrong in [&for_api, &forged, &token(&api, &[TOKEN_AUDIENCE], false).await] {
        let result = pod_client(&[cluster.kubeconfig()], wrong).get("default", "visits").await;
        assert!(matches!(result, Err(Error::Unauthorized(_))), "{result:?}");
    }
    for (token, is_accepted) in [(&own, false), (&for_api, true)] {
        let mut config = cluster.client_config().await;
        config.auth_info = Default::default();
        config.auth_info.token = Some(token.clone().into());
        let result = kube::Client::try_from(config).expect("a client").list_core_api_versions().await;
        assert_eq!(result.is_ok(), is_accepted, "{result:?}");
    }

    // There are more requests than the client sends at once, and more responses than the server holds at once.
    let (client, large) = (pod_client(&[cluster.kubeconfig()], &own), Bytes::from(vec![7; MAX_VALUE_BYTES]));
    let counts = join_all((0..400).map(|_| client.increment("default", "visits", 1))).await;
    assert_eq!(counts.into_iter().sum::<Result<i64, _>>(), Ok((1..=400).sum()));
    client.set("default", "large", large.clone()).await.expect("the largest value fits");
    let values = join_all((0..40).map(|_| client.get("default", "large"))).await;
    assert!(values.iter().all(|value| *value == Ok(Some(large.clone()))));
    assert_eq!(cluster.naru(&["kv", "--store=default", "get", "visits", "-n", "shop"]).ok(), "400");
    assert!(
        cluster
            .naru(&["kv", "--store=default", "get", "visits"])
            .refused()
            .contains(r#"key "visits" not found"#)
    );
    check_roles(&api).await;
    check_quota(&api, &client).await;

    api.delete(&format!("{SHOP}/pods/web"), &json!({})).await.expect(200);
    eventually("the open connection loses its access with the pod", async || {
        let result = client.exists("default", "visits").await;
        if matches!(result, Err(Error::Unauthorized(_))) { Ok(()) } else { Err(format!("{result:?}")) }
    })
    .await;
    api.delete(SHOP, &json!({})).await.expect(200);
    eventually_status(&api, STORES, &[], 404).await;
    create_shop(&api).await;
    assert_eq!(api.get(STORES).await.expect(200)["stores"], json!({}));
}

/// Writes an encryption configuration for Secrets, with one key for each of `names`.
fn write_keys(path: &Path, names: &[u8]) {
    let key = |name: &u8| json!({ "name": format!("key{name}"), "secret": BASE64.encode([*name; 32]) });
    let providers = json!([{ "aesgcm": { "keys": names.iter().map(key).collect::<Vec<_>>() } }]);
    let config = json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "EncryptionConfiguration",
        "resources": [{ "resources": ["secrets"], "providers": providers }],
    });
    let draft = path.with_extension("new");
    fs::write(&draft, config.to_string()).and_then(|()| fs::rename(draft, path)).expect("a file");
}

#[tokio::test]
async fn encrypted_values_survive_a_kill_a_new_key_and_a_lost_disk() {
    let dir = tempfile::tempdir().expect("a directory");
    let (keys, snapshot) = (dir.path().join("keys"), dir.path().join("snapshot").display().to_string());
    write_keys(&keys, &[1]);
    let args =
        vec![format!("--encryption-provider-config={}", keys.display()), "--max-key-value-size=2Ki".into()];
    let mut cluster = Cluster::start_with(Options { args, ..Options::default() });
    let store = cluster.data_dir().join("server/store");
    let is_on_disk =
        |text| Command::new("grep").args(["-rqF", text]).arg(&store).status().expect("grep").success();
    assert_eq!(cluster.naru(&["kv", "--store=default", "ls"]).ok(), "");
    assert!(!store.join("keyvalue").exists());

    let key = "a/b &c+é";
    cluster.naru(&["kv", "--store=default", "put", key, "swordfish"]).ok();
    cluster.naru(&["kv", "--store=default", "put", "deleted", "-1"]).ok();
    cluster.naru(&["kv", "--store=default", "rm", "deleted"]).ok();
    let error = cluster.naru(&["kv", "--store=default", "put", "large", &"x".repeat(2048)]).refused();
    assert!(error.contains("--max-key-value-size"), "{error}");
    let check = |cluster: &Cluster| {
        assert_eq!(cluster.naru(&["kv", "--store=default", "ls"]).ok().trim_end(), key);
        assert_eq!(cluster.naru(&["kv", "--store=default", "get", key]).ok(), "swordfish");
        assert!(is_on_disk(key) && !is_on_disk("swordfish"));
    };
    cluster.kill();
    cluster.up();
    check(&cluster);

    write_keys(&keys, &[2, 1]);
    eventually("the store has the new key", async || {
        let mark = fs::read_to_string(store.join("sealed")).unwrap_or_default();
        if mark.contains(":key2:") { Ok(()) } else { Err(mark) }
    })
    .await;
    assert!(!is_on_disk(":key1:"));

    cluster.naru(&["snapshot", "save", &snapshot]).ok();
    cluster.naru(&["kv", "--store=default", "put", "later", "lost"]).ok();
    cluster.stop();
    fs::remove_dir_all(cluster.data_dir()).expect("it is ours");
    cluster
        .naru(&["snapshot", "restore", &snapshot, "--data-dir", &cluster.data_dir().display().to_string()])
        .ok();
    cluster.up();
    check(&cluster);
    cluster.naru(&["kv", "put", "new", "1", "--store", "carts"]).ok();
    assert!(cluster.naru(&["kv", "ls", "--stores"]).ok().contains("carts"));
}

#[tokio::test]
async fn values_follow_the_members_of_the_control_plane() {
    let mut network = Network::start();
    let [mut amber, mut birch, mut cedar] = NAMES.map(|name| network.host(name));
    amber.serve(&[]).await;
    let api = Api::with(&amber.kubeconfig()).await;
    create_shop(&api).await;
    let token = token(&api, &[TOKEN_AUDIENCE], true).await;
    let client_of = |host: &Host| pod_client(&[host.kubeconfig()], &token);
    // New members get these values in several chunks.
    let (keys, large) = (["a", "b", "c"].map(String::from), Bytes::from(vec![7; MAX_VALUE_BYTES]));
    client_of(&amber)
        .set_many("early", keys.clone().map(|key| (key, large.clone())).into())
        .await
        .expect("a write");
    let mut step = 0;
    let mut check = async |client: &Client| {
        let values = eventually("a read", async || client.get_many("early", keys.to_vec()).await).await;
        assert!(values.iter().all(|value| value.as_ref() == Some(&large)));
        step += 1;
        eventually("a write", async || client.set("steps", &step.to_string(), Bytes::new()).await).await;
        assert_eq!(eventually("a list", async || client.list("steps", None).await).await.keys.len(), step);
    };
    for host in [&mut birch, &mut cedar] {
        host.join_as_member(&amber.url(), &amber.token("member")).await;
        check(&client_of(host)).await;
    }
    leader(&amber, 3).await;

    cedar.crash();
    network.give_address(&mut cedar);
    check(&client_of(&birch)).await;
    cedar.boot();
    cedar.start(&cedar.server_arguments(&[]));
    cedar.server_is_ready().await;
    check(&client_of(&cedar)).await;

    // The client fails over when it loses the first member.
    let client = pod_client(&[&amber, &birch, &cedar].map(Host::kubeconfig), &token);
    check(&client).await;
    amber.crash();
    check(&client).await;

    // The last member only has a majority if the others have left both groups.
    for name in ["amber", "cedar"] {
        eventually("a member is removed", async || {
            let output = birch.naru(&["member", "rm", name]);
            if output.code == 0 || output.stderr.contains("no member called") {
                Ok(())
            } else {
                Err(output.stderr)
            }
        })
        .await;
    }
    cedar.crash();
    check(&client_of(&birch)).await;

    // A learner goes on alone, and passes the values on.
    let [mut dogwood, mut elm] = ["dogwood", "elm"].map(|name| network.host(name));
    dogwood.join_as_member(&birch.url(), &birch.token("member")).await;
    check(&client_of(&dogwood)).await;
    dogwood.stop("server").await;
    birch.crash();
    dogwood.start(&dogwood.server_arguments(&["--force-new-cluster"]));
    dogwood.server_is_ready().await;
    elm.join_as_member(&dogwood.url(), &dogwood.token("member")).await;
    check(&client_of(&elm)).await;
}

#[tokio::test]
async fn a_guest_needs_no_mounted_token_and_reconnects_without_its_agent() {
    let mut network = Network::start();
    let [mut server, mut node] = ["amber", "birch"].map(|name| network.host(name));
    server.serve(&[]).await;
    node.join_as_node(&server.url(), &server.token("node"));
    server.import(&guest("spin5"), "spin5:v1");
    let kubectl = server.kubectl();
    let start = async |name: &str| {
        let overrides = r#"--overrides={"spec": {"automountServiceAccountToken": false}}"#;
        kubectl.run(&["run", name, "--image=spin5:v1", overrides]).ok();
        kubectl.run(&["wait", "pod", name, "--for=condition=Ready", "--timeout=120s"]).ok();
        let address = kubectl.pod_field(name, ".status.podIP");
        let route =
            Command::new("ip").args(["route", "add", &address, "via", &node.address.to_string()]).status();
        assert!(route.expect("ip").success());
        Guest::at(&format!("{address}:8080"))
    };
    let (early, late) = (start("early").await, start("late").await);
    early.eventually("kv | default | set | a | first", "ok").await;

    node.kill("node");
    server.kill("server");
    server.start_again("server");
    server.server_is_ready().await;
    early.eventually("kv | default | get | a", "*first*").await;

    node.start_again("node");
    late.eventually("kv | default | get | a", "*first*").await;
}
