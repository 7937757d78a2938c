//! `naru tenant create` and `naru access`.

use std::{fs, path::PathBuf};

use naru_tests::{
    Cluster, CommandOutput, Kubectl,
    applications::{Guest, assert_matches},
    eventually, guest,
};
use serde_json::{Value, json};

/// A user of `naru access grant`.
struct Teammate<'a> {
    cluster: &'a Cluster,
    kubeconfig: PathBuf,
}

impl<'a> Teammate<'a> {
    fn grant(cluster: &'a Cluster, who: &str, flags: &[&str]) -> Self {
        let kubeconfig = cluster.temp_dir().join(format!("{who}-{}", rand::random::<u32>()));
        fs::write(&kubeconfig, cluster.naru(&[&["access", "grant", who], flags].concat()).ok()).unwrap();
        Self { cluster, kubeconfig }
    }

    fn naru(&self, args: &[&str]) -> CommandOutput {
        self.cluster.naru(&[args, &["--kubeconfig", self.kubeconfig.to_str().unwrap()]].concat())
    }

    fn kubectl(&self) -> Kubectl {
        Kubectl::new("1.34", &self.kubeconfig, self.cluster.temp_dir())
    }

    async fn can_list_pods(&self) {
        let list = async || {
            Some(self.kubectl().run(&["get", "pods"])).filter(|list| list.code == 0).ok_or("refused")
        };
        eventually("the role has its rules", list).await;
    }
}

#[tokio::test]
async fn access_is_for_one_namespace_and_ends_when_it_is_revoked() {
    let cluster = Cluster::start();
    assert!(
        cluster
            .naru(&["access", "grant", "alice", "-n", "shop"])
            .refused()
            .contains("naru tenant create shop")
    );
    cluster.naru(&["tenant", "create", "shop"]).ok();
    let alice = Teammate::grant(&cluster, "alice@example.com", &["-n", "shop"]);
    let viewer = Teammate::grant(&cluster, "viewer", &["-n", "shop", "--role", "view"]);
    viewer.can_list_pods().await;
    alice.can_list_pods().await;
    alice.kubectl().run(&["create", "secret", "generic", "key"]).ok();
    assert!(viewer.kubectl().run(&["get", "secrets"]).refused().contains("forbidden"));
    assert!(alice.kubectl().run(&["get", "pods", "-n", "default"]).refused().contains("forbidden"));
    let colleague = ["create", "token", "viewer.shop", "-n", "naru-access"];
    assert!(alice.kubectl().run(&colleague).refused().contains("forbidden"));
    assert!(alice.naru(&["access", "grant", "mallory"]).refused().contains("administrators"));
    assert_matches(
        &cluster.naru(&["access", "ls"]).ok(),
        "*shop *alice@example.com *edit*shop *viewer *view*",
    );

    let second_copy = Teammate::grant(&cluster, "alice@example.com", &["-n", "shop"]);
    cluster.naru(&["access", "revoke", "alice@example.com", "-n", "shop"]).ok();
    let granted_again = Teammate::grant(&cluster, "alice@example.com", &["-n", "shop"]);
    granted_again.naru(&["status"]).ok();
    for revoked in [alice, second_copy] {
        assert!(revoked.kubectl().run(&["get", "pods"]).refused().contains("logged in"));
    }
    assert!(cluster.naru(&["access", "revoke", "nobody", "-n", "shop"]).refused().contains("has no access"));

    a_grant_is_not_root_on_the_nodes(&cluster).await;
}

async fn a_grant_is_not_root_on_the_nodes(cluster: &Cluster) {
    cluster.kubectl().apply(
        "{apiVersion: apps/v1, kind: Deployment, metadata: {name: agent}, spec: {replicas: 0, selector: {matchLabels: {a: b}},
          template: {metadata: {labels: {a: b}}, spec: {hostPID: true, containers: [{name: c, image: agent}]}}}}",
    );
    assert_matches(
        &cluster.naru(&["access", "grant", "ci"]).refused(),
        "*root on the nodes*Deployment agent*hostPID*",
    );
    cluster.naru(&["access", "grant", "dashboard", "--role", "view"]).ok();
    cluster.kubectl().run(&["delete", "deployment", "agent"]).ok();
    let pipeline = Teammate::grant(cluster, "ci", &[]);
    pipeline.can_list_pods().await;
    let pod = ["run", "probe", "--image=probe", "--dry-run=server"];
    pipeline.kubectl().run(&pod).ok();
    assert!(pipeline.kubectl().run(&[&pod[..], &["--privileged"]].concat()).refused().contains("baseline"));
}

#[tokio::test]
async fn a_tenant_deploys_without_flags_and_reaches_no_other_namespace() {
    let cluster = Cluster::start();
    let program = guest("spin7").display().to_string();
    cluster.kubectl().run(&["create", "namespace", "plain"]).ok();
    assert!(cluster.naru(&["tenant", "create", "plain"]).refused().contains("is no tenant's"));
    cluster.naru(&["tenant", "create", "shop"]).ok();
    cluster.naru(&["tenant", "create", "shop"]).ok();
    cluster.naru(&["deploy", &program, "--name", "ledger", "--expose", "private"]).ok();
    let stranger = Teammate::grant(&cluster, "stranger", &["-n", "shop"]);
    stranger.can_list_pods().await;
    let [url, _] = ["front", "back"].map(|name| stranger.naru(&["deploy", &program, "--name", name]).ok());

    // Only root could reach port 80 of the cluster IP, and not every resolver knows names under `.localhost`.
    let url: reqwest::Url = url.trim_end().parse().unwrap();
    let gateway = format!("127.0.0.1:{}", url.port().unwrap());
    let front = Guest::at(&gateway).header("host", url.host_str().unwrap());
    front.eventually("fetch | http://back | path", "200 /").await;
    front
        .check(&[("kv | default | set | a | 1", "ok"), ("fetch | http://ledger.default | path", "error: *")])
        .await;

    // The host's programs also listen on the addresses of pods.
    let host_program = std::net::TcpListener::bind("0.0.0.0:0").unwrap();
    let to_host = format!("fetch | http://localhost:{}", host_program.local_addr().unwrap().port());
    front.check(&[(to_host.as_str(), "error: *Prohibited*")]).await;

    // Other namespaces are refused until a policy admits them.
    cluster.naru(&["deploy", &program, "--name", "spy"]).ok();
    let spy = Guest::at(&gateway).header("host", "spy.localhost");
    let to_back =
        format!("fetch | http://{} | path", stranger.kubectl().field("service/back", ".spec.clusterIP"));
    spy.eventually("fetch | http://ledger.default | path", "200 /").await;
    spy.check(&[(to_back.as_str(), "error: *Prohibited*")]).await;

    let kubectl = stranger.kubectl();
    let inward = "{apiVersion: v1, kind: Pod, metadata: {name: inward, annotations: {naru.dev/tenant: 'false'}}, spec: {
        securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}},
        containers: [{name: c, image: '127.0.0.1:1/x:1',
            securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}}]}}";
    kubectl.run_with(&["apply", "-f", "-"], inward).ok();
    let is_refused = async || {
        let pod = kubectl.run(&["get", "pod", "inward", "-o", "json"]).ok();
        pod.contains("127.0.0.1 is not a public address").then_some(()).ok_or(pod)
    };
    eventually("the node refuses to pull from its own address", is_refused).await;

    let policy = |types: &str| {
        let manifest = format!(
            "{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: own}}, spec: {{podSelector: {{}}, {types}}}}}"
        );
        kubectl.run_with(&["apply", "-f", "-"], &manifest)
    };
    policy("ingress: [{}]").ok();
    spy.eventually(&to_back, "200 /").await;
    cluster.kubectl().apply(
        "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: tenant, namespace: shop}, \
         spec: {podSelector: {}, policyTypes: [Egress], egress: [{}]}}",
    );
    front.eventually("fetch | http://ledger.default | path", "200 /").await;
    front.check(&[(to_host.as_str(), "error: *Prohibited*")]).await;
    let without_egress = r#"{"spec": {"policyTypes": ["Ingress"]}}"#;
    for attempt in [
        policy("policyTypes: [Egress], egress: [{}]"),
        kubectl.run(&["patch", "networkpolicy/tenant", "--type=merge", "-p", without_egress]),
        kubectl.run(&["delete", "networkpolicy/tenant"]),
        kubectl.run(&["delete", "--raw", "/apis/networking.k8s.io/v1/namespaces/shop/networkpolicies"]),
    ] {
        assert!(attempt.refused().contains("only an administrator"));
    }
    let critical = r#"--overrides={"spec": {"priorityClassName": "system-node-critical"}}"#;
    assert!(
        kubectl
            .run(&["run", "first", "--image=any", critical])
            .refused()
            .contains("priority above the default")
    );
    check_counts(&cluster.kubectl(), &kubectl);
    let taken = stranger.naru(&["deploy", &program, "--name", "back", "--host", "example.com"]);
    assert!(taken.refused().contains("example.com"));
    cluster.kubectl().run(&["delete", "namespace", "shop", "--timeout=60s"]).ok();
}

/// Checks that the quota counts each stored kind that the tenant can create.
fn check_counts(admin: &Kubectl, tenant: &Kubectl) {
    let counts = admin.run(&["get", "quota/tenant", "-n", "shop", "-o", "jsonpath={.status.used}"]).ok();
    let stored = admin.run(&["api-resources", "--namespaced", "--verbs=create,list", "-o", "name"]).ok();
    let rules = tenant.run(&["auth", "can-i", "--list"]).ok();
    let writable =
        rules.lines().filter(|rule| rule.contains("create")).filter_map(|rule| rule.split(' ').next());
    let writable: Vec<_> = writable.filter(|resource| stored.lines().any(|line| line == *resource)).collect();
    assert!(writable.contains(&"applications.naru.dev"), "{rules}");
    for resource in writable.into_iter().filter(|resource| !resource.starts_with("events")) {
        assert!(counts.contains(&format!("\"count/{resource}\"")), "{resource} has no count in {counts}");
    }
}

/// Runs a command with `-o json`, and parses all of its standard output.
fn json_of(cluster: &Cluster, command: &str) -> Value {
    let args: Vec<_> = command.split(' ').chain(["-o", "json"]).collect();
    serde_json::from_str(&cluster.naru(&args).ok()).unwrap()
}

#[tokio::test]
async fn a_program_manages_tenants_and_their_domains() {
    let cluster = Cluster::start();
    let run = |command: &str| json_of(&cluster, command);
    let created = run("tenant create shop --domain Shop.test --domain b.test");
    assert_eq!((&created["status"], &created["hard"]["pods"]), (&json!("active"), &json!("32")));
    assert_eq!(
        run("tenant create shop --domain a.test")["domains"],
        json!(["a.test", "b.test", "shop.test"])
    );

    // A refused grant creates and changes nothing.
    let second_grant = ["tenant", "create", "blog", "--pods=1", "--domain=blog.test", "--domain=shop.test"];
    assert!(cluster.naru(&second_grant).refused().contains("granted to the namespace shop"));
    cluster.kubectl().run(&["get", "namespace", "blog"]).refused();
    run("tenant create blog");
    assert!(cluster.naru(&second_grant).refused().contains("granted to the namespace shop"));
    let blog = &run("tenant ls")[0];
    assert_eq!((&blog["domains"], &blog["hard"]["pods"]), (&json!([]), &json!("32")));

    assert_eq!(run("tenant suspend shop")["status"], "suspended");
    assert_eq!(run("tenant resume shop")["status"], "active");
    assert_eq!(run("tenant delete shop --yes"), json!({ "name": "shop", "status": "deleted" }));
    assert_eq!(run("tenant create blog --domain shop.test")["domains"], json!(["shop.test"]));
}

#[tokio::test]
async fn an_idle_application_reserves_no_cpu_and_a_secret_without_a_pod_fails_with_the_reason() {
    let cluster = Cluster::start();
    let run = |command: &str| json_of(&cluster, command);
    run("tenant create shop --cpu 100m");
    let program = guest("spin7").display().to_string();
    cluster.naru(&["deploy", &program, "--name=web", "-n=shop", "--cpu=100m"]).ok();
    assert_eq!(
        run("secret set KEY=one --app web -n shop"),
        json!({ "namespace": "shop", "application": "web", "state": "applied", "secrets": ["KEY"] })
    );
    assert_eq!(run("secret ls --app web -n shop"), json!([{ "name": "KEY" }]));
    let cpu = "--output=jsonpath={.items[0].spec.containers[0].resources.requests.cpu}";
    assert_eq!(cluster.kubectl().run(&["get", "pods", "-n=shop", cpu]).ok(), "0");

    run("tenant create shop --pods 1");
    let deadline = r#"{"spec": {"progressDeadlineSeconds": 3}}"#;
    cluster.kubectl().run(&["patch", "napp", "web", "-n=shop", "--type=merge", "-p", deadline]).ok();
    let change = ["secret", "set", "KEY=two", "--app=web", "-n=shop", "--timeout=1h"];
    assert_matches(&cluster.naru(&change).refused(), "*secrets are stored*lacks a pod*exceeded quota*");
    assert_eq!(run("status web -n shop")[0]["state"], "degraded");
}
