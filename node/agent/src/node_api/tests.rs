use std::{net::SocketAddr, sync::atomic::Ordering::SeqCst};

use naru_tasks::Supervisor;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::json;

use super::{access::MASTERS, *};
use crate::{
    fakes::{FakeCluster, FakeRuntime, TempDir},
    identity::Directories,
    node::NodeContext,
    pod::{ContainerRecord, Inbox, ObservedPod, PodView, ProbeKind, Report, RunState},
    settings::AgentSettings,
};

/// The parameters of a client certificate with this organization.
fn params(organization: &str) -> CertificateParams {
    let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
    params.distinguished_name.push(DnType::CommonName, "someone");
    params.distinguished_name.push(DnType::OrganizationName, organization);
    params
}

struct Fixture {
    address: SocketAddr,
    ca: CertifiedIssuer<'static, KeyPair>,
    directory: TempDir,
    cluster: Arc<FakeCluster>,
    shutdown: CancellationToken,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

/// A node API with one pod, `web` in `shop`, whose container `c` has exited.
fn fixture() -> Fixture {
    let mut ca_params = params("ca");
    ca_params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(ca_params, KeyPair::generate().unwrap()).unwrap();
    let directory = TempDir::new().unwrap();
    let mut config = kube::Config::new("http://127.0.0.1:1".parse().unwrap());
    config.root_cert = Some(vec![ca.der().to_vec()]);
    let settings =
        AgentSettings::new(config, "n1", directory.path().into(), directory.path().join("cri.sock"));
    let shutdown = CancellationToken::new();

    let (runtime, cluster) = (Arc::new(FakeRuntime::default()), Arc::new(FakeCluster::default()));
    let (directories, supervisor) = (Directories::new(directory.path()), Supervisor::new(shutdown.clone()));
    let node = Arc::new(NodeContext::new("n1", directories, runtime, cluster.clone(), &supervisor));
    let storage = Arc::new(NodeStorage::new(&settings, &node));
    let inbox = Arc::new(Inbox::default());
    inbox.set_report(report());
    inbox.stats_of_probe("c", ProbeKind::Liveness).failed.inc();
    node.workers.insert(report().pod.identity, inbox);
    let api = NodeApi::bind(&settings, node, storage).unwrap();
    let address = ([127, 0, 0, 1], api.port()).into();
    tokio::spawn(api.run(shutdown.clone()));
    Fixture { address, ca, directory, cluster, shutdown }
}

fn report() -> Report {
    let status = json!({ "containerStatuses": [{
        "name": "c", "image": "x", "imageID": "", "ready": false, "restartCount": 0, "containerID": "naru://id",
        "state": { "terminated": { "exitCode": 0, "containerID": "naru://id" } }
    }, {
        "name": "d", "image": "x", "imageID": "", "ready": false, "restartCount": 0,
        "state": { "waiting": { "reason": "ContainerCreating" } }
    }] });
    let pod = json!({
        "metadata": { "name": "web", "namespace": "shop", "uid": "u" },
        "spec": { "containers": [{ "name": "c" }, { "name": "d" }] }
    });
    let record = ContainerRecord {
        id: "id".into(),
        name: "c".into(),
        sandbox_id: "s".into(),
        state: RunState::Exited,
        restart_count: 0,
        created_at: 1,
        started_at: 1,
        finished_at: 2,
        exit_code: 0,
        reason: String::new(),
        message: String::new(),
        image: "x".into(),
        image_id: String::new(),
        hash: String::new(),
        log_path: "c/0.log".into(),
        size: None,
        has_idle_timeout: false,
        uses_linux_permission: false,
    };
    Report {
        pod: PodView::new(Arc::new(serde_json::from_value(pod).unwrap())).unwrap(),
        status: serde_json::from_value(status).unwrap(),
        observed: ObservedPod::new(vec![], vec![record], 1).into(),
    }
}

impl Fixture {
    /// Sends a GET request with a client certificate of the organization, or without a certificate.
    async fn get(&self, organization: Option<&str>, path: &str) -> (u16, String) {
        let mut client = client();
        if let Some(organization) = organization {
            let key = KeyPair::generate().unwrap();
            let certificate = params(organization).signed_by(&key, &self.ca).unwrap();
            let pem = format!("{}{}", certificate.pem(), key.serialize_pem());
            client = client.identity(reqwest::Identity::from_pem(pem.as_bytes()).unwrap());
        }
        let url = format!("https://{}{path}", self.address);
        send(client.build().unwrap().get(url)).await
    }

    async fn send_with_token(&self, token: &str, method: Method, path: &str) -> (u16, String) {
        let url = format!("https://{}{path}", self.address);
        send(client().build().unwrap().request(method, url).bearer_auth(token)).await
    }
}

fn client() -> reqwest::ClientBuilder {
    let _ = naru_trust::crypto_provider().install_default();
    reqwest::Client::builder().no_proxy().tls_danger_accept_invalid_certs(true)
}

async fn send(request: reqwest::RequestBuilder) -> (u16, String) {
    let response = request.send().await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

#[tokio::test]
async fn the_api_server_reads_logs_and_others_do_not() {
    let fixture = fixture();
    let logs = fixture.directory.path().join("pods-log/shop_web_u/c");
    std::fs::create_dir_all(&logs).unwrap();
    std::fs::write(
        logs.join("0.log"),
        "2026-11-21T10:00:00Z stdout F one\n2026-11-21T10:00:01Z stdout F two\n",
    )
    .unwrap();
    let masters = Some(MASTERS);
    for (who, path, expected) in [
        (None, "/healthz", (200, "ok")),
        (None, "/containerLogs/shop/web/c", (401, "Unauthorized\n")),
        (None, "/metrics/resource", (401, "Unauthorized\n")),
        (
            Some("system:nodes"),
            "/metrics/resource",
            (403, "Forbidden (user=someone, verb=get, resource=nodes, subresource(s)=[metrics])\n"),
        ),
        (
            Some("system:nodes"),
            "/containerLogs/shop/web/c",
            (403, "Forbidden (user=someone, verb=get, resource=nodes, subresource(s)=[proxy])\n"),
        ),
        (masters, "/containerLogs/shop/web/c", (200, "one\ntwo\n")),
        (masters, "/containerLogs/shop/web/c?tailLines=1&follow=true", (200, "two\n")),
        (masters, "/containerLogs/shop/web/x", (404, "container \"x\" not found in pod \"web\"\n")),
        (masters, "/containerLogs/shop/no/c", (404, "pod \"no\" does not exist\n")),
        (
            masters,
            "/containerLogs/shop/web/d",
            (400, "container \"d\" in pod \"web\" is waiting to start: ContainerCreating"),
        ),
        (
            masters,
            "/containerLogs/shop/web/c?tailLines=x",
            (400, "invalid value \"x\" for query parameter tailLines"),
        ),
    ] {
        let (code, body) = fixture.get(who, path).await;
        assert_eq!((code, body.as_str()), expected, "{path}");
    }
    let (code, metrics) = fixture.get(masters, "/metrics/resource").await;
    assert!(code == 200 && metrics.contains("\nnode_cpu_usage_seconds_total "), "{metrics}");
    let (code, pods) = fixture.get(masters, "/pods").await;
    assert!(code == 200 && pods.contains("\"name\":\"web\""), "{pods}");
}

#[tokio::test]
async fn a_token_gets_the_paths_of_its_user_s_rights() {
    let fixture = fixture();
    *fixture.cluster.node_rights.lock() = vec![
        ["scraper", "get", "metrics"],
        ["lister", "get", "pods"],
        ["reader", "get", "proxy"],
        ["admin", "get", "proxy"],
        ["admin", "create", "proxy"],
    ];
    for (token, method, path, expected) in [
        ("forged", Method::GET, "/metrics", 401),
        ("token-of-scraper", Method::GET, "/metrics", 200),
        ("token-of-scraper", Method::GET, "/stats/summary", 403),
        ("token-of-scraper", Method::GET, "/metrics%2F..%2Fpods", 404),
        ("token-of-scraper", Method::GET, "/pods", 403),
        ("token-of-lister", Method::GET, "/pods", 200),
        ("token-of-lister", Method::GET, "/containerLogs/shop/web/c", 403),
        ("token-of-reader", Method::GET, "/pods", 200),
        ("token-of-reader", Method::GET, "/containerLogs/shop/web/c", 200),
        ("token-of-reader", Method::GET, "/metrics", 403),
        ("token-of-reader", Method::GET, "/exec/shop/gone/c?command=sh&output=1", 403),
        ("token-of-admin", Method::GET, "/exec/shop/gone/c?command=sh&output=1", 404),
        ("token-of-admin", Method::GET, "/traffic", 403),
        ("token-of-admin", Method::GET, "/telemetry", 403),
        ("token-of-admin", Method::GET, "/wanted", 403),
        ("token-of-admin", Method::GET, "/telemetry", 403),
        ("token-of-admin", Method::POST, "/csi/disk.example/CreateVolume", 403),
    ] {
        let (code, body) = fixture.send_with_token(token, method, path).await;
        assert_eq!(code, expected, "{token} {path}: {body}");
    }
}

#[tokio::test]
async fn a_known_scraper_needs_no_api_server() {
    let fixture = fixture();
    fixture.cluster.node_rights.lock().push(["scraper", "get", "metrics"]);
    let scrape = async |token| fixture.send_with_token(token, Method::GET, "/metrics/slis").await.0;
    assert_eq!(scrape("token-of-scraper").await, 200);
    fixture.cluster.is_away.store(true, SeqCst);
    assert_eq!(scrape("token-of-scraper").await, 200);
    assert_eq!(fixture.cluster.reviews.load(SeqCst), 2);
    assert_eq!(scrape("token-of-other").await, 503);
}

#[tokio::test]
async fn idle_connections_do_not_keep_the_control_plane_out() {
    let fixture = fixture();
    // Raises the limit of open files: this process has both ends of each connection.
    naru_connections::Connections::for_process();
    let mut idle = Vec::new();
    for _ in 0..server::MAX_CONNECTIONS {
        idle.push(tokio::net::TcpStream::connect(fixture.address).await.unwrap());
    }
    assert_eq!(fixture.get(Some(MASTERS), "/pods").await.0, 200);
    let oldest = tokio::io::AsyncReadExt::read_u8(&mut idle[0]);
    let closed = tokio::time::timeout(std::time::Duration::from_secs(10), oldest).await;
    closed.expect("it was evicted").unwrap_err();
}

#[tokio::test]
async fn the_pages_of_metrics_have_the_kubelet_s_names() {
    let fixture = fixture();
    let probe = r#"container="c",namespace="shop",pod="web",pod_uid="u",probe_type="Liveness""#;
    for (path, line) in [
        ("/metrics", r#"kubelet_node_name{node="n1"} 1"#),
        ("/metrics", r#"kubelet_running_containers{container_state="exited"} 1"#),
        ("/metrics", "kubelet_running_pods 0"),
        ("/metrics", "# TYPE process_cpu_seconds_total counter"),
        ("/metrics/cadvisor", r#"container_cpu_usage_seconds_total{id="/a",image="\"x"} 0.25"#),
        ("/metrics/probes", &format!("prober_probe_total{{{probe},result=\"failed\"}} 1")),
        ("/metrics/slis", r#"kubernetes_healthcheck{name="syncloop",type="healthz"} 1"#),
    ] {
        let (_, page) = fixture.get(Some(MASTERS), path).await;
        assert!(page.lines().any(|actual| actual == line), "{line} in {page}");
    }
}
