use naru_tasks::Supervisor;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::json;

use super::*;
use crate::{
    fakes::{FakeCluster, FakeRuntime, TempDir},
    identity::Directories,
    node::NodeContext,
    pod::{ContainerRecord, Inbox, ObservedPod, PodView, Report, RunState},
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
    shutdown: CancellationToken,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

/// A node API with one pod, `web` in `shop`, whose container `c` has exited.
async fn fixture() -> Fixture {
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
    let node = Arc::new(NodeContext::new("n1", directories, runtime, cluster, &supervisor));
    let storage = Arc::new(NodeStorage::new(&settings, &node));
    let inbox = Arc::new(Inbox::default());
    inbox.set_report(report());
    node.workers.insert(report().pod.identity, inbox);
    let api = NodeApi::bind(&settings, node, storage).await.unwrap();
    let address = ([127, 0, 0, 1], api.port()).into();
    tokio::spawn(api.run(shutdown.clone()));
    Fixture { address, ca, directory, shutdown }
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
        let _ = naru_trust::crypto_provider().install_default();
        let mut client = reqwest::Client::builder().no_proxy().tls_danger_accept_invalid_certs(true);
        if let Some(organization) = organization {
            let key = KeyPair::generate().unwrap();
            let certificate = params(organization).signed_by(&key, &self.ca).unwrap();
            let pem = format!("{}{}", certificate.pem(), key.serialize_pem());
            client = client.identity(reqwest::Identity::from_pem(pem.as_bytes()).unwrap());
        }
        let url = format!("https://{}{path}", self.address);
        let response = client.build().unwrap().get(url).send().await.unwrap();
        (response.status().as_u16(), response.text().await.unwrap())
    }
}

#[tokio::test]
async fn the_api_server_reads_logs_and_others_do_not() {
    let fixture = fixture().await;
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
        (Some("system:nodes"), "/metrics/resource", (403, "Forbidden\n")),
        (Some("system:nodes"), "/containerLogs/shop/web/c", (403, "Forbidden\n")),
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
