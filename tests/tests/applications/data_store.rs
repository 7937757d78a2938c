//! The data store's clients: the API with its roles and quotas, and pods on any member.

use futures::future::join_all;
use naru_data_client::{
    Client, DataService, Error, Id, Request, Response,
    blobs::{BlobOperation, BlobResponse},
    databases::{DatabaseName, DatabaseOperation, Version},
    queues::{MAX_BODY_BYTES, QueueOperation},
    wire::{decode_reply, encode_request},
};
use naru_keyvalue_client::TOKEN_AUDIENCE;
use naru_tests::{Cluster, api::Api, eventually, hosts::Host, members::three_members};
use serde_json::{Value, json};

use super::cluster_store::{SHOP, create_shop, eventually_status, pod_access, token};

const DATA: &str = "/apis/data.naru.dev/v1/namespaces/shop";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/shop";

fn pod_client(kubeconfigs: &[impl AsRef<std::path::Path>], token: &str) -> Client {
    let access = pod_access(kubeconfigs, token);
    Client::new(move || std::future::ready(Ok(access.clone())))
}

fn database(owner: &str) -> DatabaseName {
    DatabaseName { owner: owner.into(), label: "default".into() }
}

fn create_container(name: &str) -> Request {
    Request::Blob("web".into(), BlobOperation::CreateContainer { container: name.into(), created: Some(7) })
}

fn container_info(name: &str) -> Request {
    Request::Blob("web".into(), BlobOperation::ContainerInfo(name.into()))
}

async fn has_leader_metric(api: &Api, sample: &str) -> bool {
    String::from_utf8_lossy(&api.get("/metrics").await.bytes)
        .contains(&format!("naru_store_is_leader{sample}"))
}

async fn check_roles(api: &Api) {
    let rule = |resource: &str, name: &str| json!({ "apiGroups": ["data.naru.dev"], "verbs": ["create"], "resources": [resource], "resourceNames": [name] });
    let rules = [rule("queues/messages", "mail"), rule("databases/requests", "web")];
    api.post(&format!("{RBAC}/roles"), &json!({ "metadata": { "name": "narrow" }, "rules": rules }))
        .await
        .expect(201);
    for (kind, role) in [("Role", "narrow"), ("ClusterRole", "view"), ("ClusterRole", "edit")] {
        let binding = json!({
            "metadata": { "name": role },
            "roleRef": { "kind": kind, "name": role },
            "subjects": [{ "kind": "User", "name": role }],
        });
        api.post(&format!("{RBAC}/rolebindings"), &binding).await.expect(201);
    }
    for role in ["view", "edit"] {
        eventually_status(api, &format!("{DATA}/databases"), &[("impersonate-user", role)], 200).await;
    }
    let history = |owner| Request::Database(database(owner), DatabaseOperation::History { before: None });
    let to = Some(database("other"));
    let restore = DatabaseOperation::Restore { commit: Id::random(), version: Version::default(), to };
    let failed = || Request::Queue("mail".into(), QueueOperation::Failed { after: None });
    for (user, path, request, status) in [
        ("edit", "blobs/web/requests", container_info("photos"), 200),
        ("view", "blobs/web/requests", container_info("photos"), 403),
        ("view", "queues/mail/messages", failed(), 403),
        ("narrow", "databases/web/requests", history("web"), 200),
        ("narrow", "databases/other/requests", history("other"), 403),
        ("narrow", "databases/web/requests", history("other"), 400),
        ("narrow", "databases/web/requests", container_info("photos"), 400),
        ("narrow", "databases/web/requests", Request::Database(database("web"), restore), 403),
        ("narrow", "queues/mail/messages", failed(), 202),
        ("narrow", "queues/mail/messages?encoding=postcard", failed(), 400),
        ("narrow", "queues/mail/requests", failed(), 403),
    ] {
        let (path, user) = (format!("{DATA}/{path}"), [("impersonate-user", user)]);
        let reply = api.send("POST", &path, &user, encode_request(&request)).await;
        assert_eq!(reply.status, status, "{user:?}: {path} with {request:?}");
        assert_eq!(decode_reply(&reply.bytes).is_some_and(|reply| reply.is_ok()), status == 200);
    }
}

#[tokio::test]
async fn data_belongs_to_the_pods_and_editors_of_its_namespace() {
    let cluster = Cluster::start();
    let api = Api::of(&cluster).await;
    create_shop(&api).await;
    assert_eq!(api.get(&format!("{DATA}/databases")).await.expect(200), json!({ "items": [] }));
    assert!(!has_leader_metric(&api, r#"{store="data"}"#).await, "a list has started the store");

    let for_api = pod_client(&[cluster.kubeconfig()], &token(&api, &[], true).await);
    assert!(matches!(for_api.call(container_info("photos")).await, Err(Error::Unauthorized(_))));
    let client = pod_client(&[cluster.kubeconfig()], &token(&api, &[TOKEN_AUDIENCE], true).await);
    client.call(create_container("photos")).await.expect("the first write starts the store");

    let queue = json!({ "metadata": { "name": "mail" }, "spec": { "target": { "service": "web" }, "suspend": true } });
    api.post("/apis/naru.dev/v1alpha1/namespaces/shop/queues", &queue).await.expect(201);
    let send = async |queue: &str, bytes: usize| {
        api.send("POST", &format!("{DATA}/queues/{queue}/messages"), &[], vec![0_u8; bytes]).await
    };
    assert_eq!(send("mail", MAX_BODY_BYTES).await.expect(202)["id"].as_str().map(str::len), Some(32));
    send("mail", MAX_BODY_BYTES + 1).await.refused(413, "RequestEntityTooLarge");
    send("other", 1).await.refused(404, "NotFound");
    check_roles(&api).await;
    assert_eq!(api.get(&format!("{DATA}/queues")).await.expect(200)["items"][0]["backlog"], 2);

    let quota =
        json!({ "metadata": { "name": "small" }, "spec": { "hard": { "naru.dev/data-bytes": "1Ki" } } });
    api.post(&format!("{SHOP}/resourcequotas"), &quota).await.expect(201);
    assert!(send("mail", 1).await.refused(429, "TooManyRequests").contains("quota of 1024 bytes"));
    eventually("the quota's status has the usage", async || {
        let quota: Value = api.get(&format!("{SHOP}/resourcequotas/small")).await.expect(200);
        let used = quota["status"]["used"]["naru.dev/data-bytes"].as_str();
        if used.is_some_and(|used| used != "0") { Ok(()) } else { Err(quota) }
    })
    .await;
}

#[tokio::test]
async fn pods_reach_the_leader_through_any_member_and_outlast_it() {
    let (_network, mut hosts) = three_members().await;
    let api = Api::with(&hosts[0].kubeconfig()).await;
    create_shop(&api).await;
    let token = token(&api, &[TOKEN_AUDIENCE], true).await;
    let clients: Vec<_> = hosts.iter().map(|host| pod_client(&[host.kubeconfig()], &token)).collect();
    for (host, client) in hosts.iter().zip(&clients) {
        eventually("a write", async || client.call(create_container(&host.address.to_string())).await).await;
    }
    let reads: Vec<_> = hosts.iter().map(|host| container_info(&host.address.to_string())).collect();
    let check = async |client: &Client| {
        for response in join_all(reads.iter().map(|read| client.call(read.clone()))).await {
            assert_eq!(response, Ok(Response::Blob(BlobResponse::Created(7))));
        }
    };
    for client in &clients {
        check(client).await;
    }

    let leader = eventually("the data store has a leader", async || {
        for (index, host) in hosts.iter().enumerate() {
            if has_leader_metric(&Api::with(&host.kubeconfig()).await, r#"{store="data"} 1"#).await {
                return Ok(index);
            }
        }
        Err("no member leads")
    })
    .await;
    let client = pod_client(&hosts.iter().map(Host::kubeconfig).collect::<Vec<_>>(), &token);
    check(&client).await;
    hosts[leader].crash();
    eventually("a write without the leader", async || client.call(create_container("later")).await).await;
    check(&client).await;

    hosts[(leader + 1) % 3].crash();
    let result = client.call(container_info("later")).await;
    assert!(matches!(result, Err(Error::Unavailable(_))), "{result:?}");
}
