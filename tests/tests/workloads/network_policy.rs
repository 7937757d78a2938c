//! NetworkPolicies hold for WebAssembly and Linux containers alike: one table of cases, for every pair of client and server.

use std::{
    fmt,
    process::{Command, Stdio},
};

use naru_tests::{Kubectl, Namespace, eventually, linux::image};

/// A policy, and whether clients reach servers while it exists. Each result differs from the one before, so that a
/// stale one cannot pass. `CLIENTS` and `SERVERS` stand for blocks with the pods' addresses, `ADDRESSES` for the
/// clients' as a list.
const CASES: [(&str, &str, bool); 12] = [
    ("default deny", "{podSelector: {matchLabels: {app: server}}, policyTypes: [Ingress]}", false),
    (
        "pod selector",
        "{podSelector: {matchLabels: {app: server}}, ingress: [{from: [{podSelector: {matchLabels: {app: client}}}]}]}",
        true,
    ),
    (
        "pod selector for others",
        "{podSelector: {matchLabels: {app: server}}, ingress: [{from: [{podSelector: {matchLabels: {app: other}}}]}]}",
        false,
    ),
    (
        "namespace selector",
        "{podSelector: {}, ingress: [{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: NAMESPACE}}}]}]}",
        true,
    ),
    (
        "pods of this name in another namespace",
        "{podSelector: {matchLabels: {app: server}}, ingress: [{from: [{podSelector: {matchLabels: {app: client}}, \
         namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}}]}]}",
        false,
    ),
    ("ipBlock", "{podSelector: {matchLabels: {app: server}}, ingress: [{from: CLIENTS}]}", true),
    (
        "ipBlock with except",
        "{podSelector: {matchLabels: {app: server}}, ingress: [{from: [{ipBlock: {cidr: 0.0.0.0/0, except: ADDRESSES}}]}]}",
        false,
    ),
    ("named port", "{podSelector: {matchLabels: {app: server}}, ingress: [{ports: [{port: web}]}]}", true),
    (
        "range of other ports",
        "{podSelector: {matchLabels: {app: server}}, ingress: [{ports: [{port: 9000, endPort: 9100}]}]}",
        false,
    ),
    (
        "range of ports",
        "{podSelector: {matchLabels: {app: server}}, ingress: [{ports: [{port: 80, endPort: 8080}]}]}",
        true,
    ),
    (
        "egress to others",
        "{podSelector: {matchLabels: {app: client}}, policyTypes: [Egress], egress: [{to: [{podSelector: {matchLabels: {app: other}}}]}]}",
        false,
    ),
    (
        "egress to blocks and to the named port of pods",
        "{podSelector: {matchLabels: {app: client}}, policyTypes: [Egress], egress: [{to: SERVERS, ports: [{port: 1}]}, \
         {to: [{podSelector: {matchLabels: {app: server}}}], ports: [{port: web}]}]}",
        true,
    ),
];

const POLICY: &str = "\
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: tested}
spec: SPEC
";

const WASM_SERVER: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: wasm-server, labels: {app: server}}
spec:
  containers:
  - {name: main, image: 'hello:v1', ports: [{name: web, containerPort: 8080}]}
";

const LINUX_PODS: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: linux-server, labels: {app: server}}
spec:
  containers:
  - {name: main, image: NGINX, ports: [{name: web, containerPort: 80}]}
---
apiVersion: v1
kind: Pod
metadata: {name: linux-client, labels: {app: client}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - {name: main, image: BUSYBOX, command: [sleep, '100100']}
";

/// A wasm client whose responses include those of `SERVER`.
const WASM_CLIENT: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: NAME, labels: {app: client}}
spec:
  containers:
  - {name: main, image: 'guest-front:v1', ports: [{containerPort: 8080}], env: [{name: BACK_URL, value: 'SERVER'}]}
";

/// A client, a server, and how to make the client call the server.
struct Pair<'a> {
    name: &'static str,
    probe: Box<dyn Fn() -> Result<String, String> + 'a>,
}

/// The last response observed. Further diagnostics are collected only when it is printed, after the deadline.
struct Seen<'a> {
    response: Result<String, String>,
    namespace: &'a Namespace,
}

impl fmt::Display for Seen<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rules = output(Command::new("nft").args(["list", "ruleset"])).unwrap_or_else(|error| error);
        let log = self.namespace.log();
        let log: Vec<_> = log.lines().collect();
        let pods = self.namespace.kubectl().run(&["get", "pods", "-o", "wide", "--show-labels"]);
        write!(
            formatter,
            "{:?}\n{}{}\nnftables:\n{rules}\nlog:\n{}",
            self.response,
            pods.stdout,
            pods.stderr,
            log[log.len().saturating_sub(30)..].join("\n")
        )
    }
}

fn output(command: &mut Command) -> Result<String, String> {
    let output = command.stdin(Stdio::null()).output().map_err(|error| error.to_string())?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

fn ready(kubectl: &Kubectl, pods: &[&str]) {
    for pod in pods {
        kubectl.run(&["wait", "--for=condition=Ready", &format!("pod/{pod}"), "--timeout=60s"]).ok();
    }
}

fn address(kubectl: &Kubectl, pod: &str) -> String {
    kubectl.pod_field(pod, ".status.podIP")
}

/// Starts a WebAssembly client of `server`, which the test itself calls: a node always reaches its pods.
fn wasm_client(kubectl: &Kubectl, name: &'static str, server: &str) -> Pair<'static> {
    kubectl.apply(&WASM_CLIENT.replace("NAME", name).replace("SERVER", server));
    ready(kubectl, &[name]);
    let url = format!("http://{}:8080/", address(kubectl, name));
    let probe = move || {
        let response = output(Command::new("curl").args(["-sS", "--max-time", "15", &url]))?;
        if response.contains(" received: ") { Ok(response) } else { Err(response) }
    };
    Pair { name, probe: Box::new(probe) }
}

fn linux_client<'a>(kubectl: &'a Kubectl, name: &'static str, server: &str) -> Pair<'a> {
    let url = format!("http://{server}/");
    let probe = move || {
        let response =
            kubectl.run(&["exec", "linux-client", "--", "timeout", "1", "wget", "-q", "-O", "-", &url]);
        if response.code == 0 { Ok(response.stdout) } else { Err(response.stderr) }
    };
    Pair { name, probe: Box::new(probe) }
}

async fn check(namespace: &Namespace, pairs: &[Pair<'_>], clients: &[&str], servers: &[&str]) {
    let kubectl = namespace.kubectl();
    let list = |pods: &[&str], before: &str, after: &str| {
        let blocks = pods.iter().map(|pod| format!("{before}{}/32{after}", address(&kubectl, pod)));
        format!("[{}]", blocks.collect::<Vec<_>>().join(", "))
    };
    let blocks = |pods: &[&str]| list(pods, "{ipBlock: {cidr: ", "}}");
    let addresses = list(clients, "", "");
    let cases = [("no policy", "", true)].into_iter().chain(CASES);
    for (case, spec, expected) in cases {
        if !spec.is_empty() {
            let spec = spec
                .replace("NAMESPACE", &namespace.name)
                .replace("CLIENTS", &blocks(clients))
                .replace("SERVERS", &blocks(servers));
            kubectl.apply(&POLICY.replace("SPEC", &spec.replace("ADDRESSES", &addresses)));
        }
        let verb = if expected { "reaches" } else { "does not reach" };
        for pair in pairs {
            eventually(&format!("{}, {case}: the client {verb} the server", pair.name), async || {
                let response = (pair.probe)();
                if response.is_ok() == expected { Ok(()) } else { Err(Seen { response, namespace }) }
            })
            .await;
        }
    }
    kubectl.run(&["delete", "networkpolicy", "tested"]).ok();
}

#[tokio::test]
async fn policies_hold_between_webassembly_pods_on_loopback_addresses() {
    let namespace = Namespace::create();
    namespace.import_samples(&["hello", "guest-front"]);
    let kubectl = namespace.kubectl();
    kubectl.apply(WASM_SERVER);
    ready(&kubectl, &["wasm-server"]);
    let server = format!("{}:8080", address(&kubectl, "wasm-server"));
    let pairs = [wasm_client(&kubectl, "wasm-to-wasm", &server)];
    check(&namespace, &pairs, &["wasm-to-wasm"], &["wasm-server"]).await;
}

const EAGER: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: eager, labels: {app: client}}
spec:
  restartPolicy: Never
  containers:
  - name: main
    image: BUSYBOX
    command: [sh, -c, 'timeout 1 wget -q -O - http://SERVER/ || echo refused']
";

#[tokio::test]
async fn policies_hold_between_linux_and_webassembly_pods() {
    let namespace = Namespace::create_with_linux();
    namespace.import_samples(&["hello", "guest-front"]);
    let kubectl = namespace.kubectl();
    kubectl.apply(WASM_SERVER);
    kubectl.apply(&LINUX_PODS.replace("NGINX", &image("nginx")).replace("BUSYBOX", &image("busybox")));
    ready(&kubectl, &["wasm-server", "linux-server", "linux-client"]);
    let wasm = format!("{}:8080", address(&kubectl, "wasm-server"));
    let nginx = format!("{}:80", address(&kubectl, "linux-server"));
    let pairs = [
        wasm_client(&kubectl, "wasm-to-wasm", &wasm),
        wasm_client(&kubectl, "wasm-to-linux", &nginx),
        linux_client(&kubectl, "linux-to-wasm", &wasm),
        linux_client(&kubectl, "linux-to-linux", &nginx),
    ];
    let clients = ["wasm-to-wasm", "wasm-to-linux", "linux-client"];
    check(&namespace, &pairs, &clients, &["wasm-server", "linux-server"]).await;

    // A new pod has its rules before its first packet.
    let deny = "{podSelector: {matchLabels: {app: client}}, policyTypes: [Egress]}";
    kubectl.apply(&POLICY.replace("SPEC", deny));
    eventually("the policy holds", async || {
        let response = (pairs[3].probe)();
        if response.is_err() { Ok(()) } else { Err(Seen { response, namespace: &namespace }) }
    })
    .await;
    kubectl.apply(&EAGER.replace("BUSYBOX", &image("busybox")).replace("SERVER", &nginx));
    kubectl.eventually_field("eager", ".status.phase", "Succeeded").await;
    let log = kubectl.run(&["logs", "eager"]).ok();
    assert!(log.contains("refused") && !log.contains("nginx"), "{log}");
}
