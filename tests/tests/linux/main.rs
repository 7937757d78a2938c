//! Linux containers, alone and beside WebAssembly, in network mode `host`.

mod bad_input;
mod cri;
mod deliveries;
mod deploy;
mod exec;
mod host_events;
mod images;
mod in_kubernetes;
mod kubelet;
mod logs;
mod mixtures;
mod monitoring;
mod obstacles;
mod oci_runtimes;
mod pod_network;
mod pod_specs;
mod progress;
mod registries;
mod resources;
mod same_meaning;
mod servers;
mod stored_objects;
mod tenant_disk;
mod tenant_usage;
mod volumes;
mod workerd;

use std::{
    fs::File,
    io::{BufRead as _, BufReader, Read as _},
    net::{Ipv4Addr, SocketAddr},
    process::{Command, Stdio},
    time::Duration,
};

use k8s_openapi::api::core::v1::Pod;
use naru_tests::{
    Kubectl, Namespace, eventually,
    linux::{LinuxCluster, get, image, leaves_nothing, own_mounts, run},
    naru_binary, signal,
};
use nix::{
    mount::{MsFlags, umount},
    sched::{CloneFlags, setns},
};
use serde_json::{Value, json};
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

fn ready(kubectl: &Kubectl, pod: &str) {
    kubectl.run(&["wait", "--for=condition=Ready", &format!("pod/{pod}"), "--timeout=60s"]).ok();
}

/// Gives the test mounts of its own, without the v2 hierarchy of hybrid cgroups: `crun` refuses to run with it.
fn own_mounts_for_crun() {
    naru_test_needs::programs(&["crun"]);
    own_mounts(MsFlags::MS_PRIVATE);
    // crun creates plain directories there instead, which are removed with this tmpfs.
    if umount("/sys/fs/cgroup/unified").is_ok() {
        run("mount", &["-t", "tmpfs", "tmpfs", "/sys/fs/cgroup/unified"]);
    }
}

/// Merges two objects. The fields of `own` take precedence.
fn with(mut usual: Value, own: Value) -> Value {
    let Value::Object(own) = own else { panic!("{own} has no fields") };
    usual.as_object_mut().expect("fields").extend(own);
    usual
}

/// Creates a pod whose container `main` sleeps in busybox. `spec` and `main` override fields of the pod's spec and of
/// the container.
fn create_pod(kubectl: &Kubectl, name: &str, spec: &Value, main: &Value) {
    let main =
        with(json!({"name": "main", "image": image("busybox"), "command": ["sleep", "1000"]}), main.clone());
    let spec = with(json!({"terminationGracePeriodSeconds": 0, "containers": [main]}), spec.clone());
    kubectl.apply(
        &json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}).to_string(),
    );
}

/// Creates a pod and waits until it is ready.
fn start_pod(kubectl: &Kubectl, name: &str, spec: &Value, main: &Value) {
    create_pod(kubectl, name, spec, main);
    ready(kubectl, name);
}

/// The output of a script that must succeed in the container `main`.
#[track_caller]
fn in_pod(kubectl: &Kubectl, pod: &str, script: &str) -> String {
    kubectl.run(&["exec", pod, "-c", "main", "--", "sh", "-c", script]).ok()
}

#[tokio::test]
async fn nginx_runs_as_a_deployment_and_kubectl_works_on_it() {
    let linux = LinuxCluster::start().await;
    let kubectl = linux.cluster.kubectl();
    kubectl
        .run(&["create", "deployment", "web", &format!("--image={}", image("nginx")), "--replicas=2"])
        .ok();
    kubectl.run(&["expose", "deployment", "web", "--port=80", "--type=NodePort"]).ok();
    kubectl.run(&["rollout", "status", "deployment/web", "--timeout=60s"]).ok();

    let address = kubectl.field("service/web", ".spec.clusterIP");
    eventually("the Service responds", async || {
        // Without a probe, a pod is ready before nginx listens.
        let curl =
            Command::new("curl").args(["-sS", "--max-time", "5", &format!("http://{address}/")]).output();
        let output = curl.expect("curl runs");
        let response = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if response.contains("Welcome to nginx!") { Ok(()) } else { Err(response) }
    })
    .await;
    let port = kubectl.field("service/web", ".spec.ports[0].nodePort");
    let node = kubectl.field("node/naru", ".status.addresses[0].address");
    assert!(get(&format!("http://{node}:{port}/")).contains("Welcome to nginx!"));

    let pod = kubectl.field("pods", ".items[0].metadata.name");
    let exec = |script: &str| kubectl.run(&["exec", &pod, "--", "sh", "-c", script]);
    // Names, Services and the pod's own name, from inside.
    assert!(exec("wget -qO- http://web.default.svc.cluster.local/").ok().contains("Welcome to nginx!"));
    assert!(exec("wget -qO- http://web/").ok().contains("Welcome to nginx!"));
    assert_eq!(exec("hostname").ok().trim(), pod);
    assert_eq!(exec("exit 7").code, 7);
    assert!(kubectl.run(&["logs", "-l", "app=web", "--tail=-1"]).ok().contains("GET / HTTP/1.1"));

    let file = linux.cluster.temp_dir().join("index.html");
    let file = file.to_string_lossy();
    kubectl.run(&["cp", &format!("{pod}:/usr/share/nginx/html/index.html"), &file]).ok();
    assert!(std::fs::read_to_string(&*file).unwrap().contains("Welcome to nginx!"));
    eventually("its usage is known", async || {
        let top = kubectl.run(&["top", "pod", &pod, "--no-headers"]);
        if top.code == 0 && top.stdout.contains("Mi") { Ok(()) } else { Err(top.stderr) }
    })
    .await;

    // The image listens on port 80, and `naru run` expects 8080.
    let mut command = Command::new(naru_binary());
    command.args(["run", &image("nginx")]).env("KUBECONFIG", linux.cluster.kubeconfig());
    let mut naru_run = command.stderr(Stdio::piped()).spawn().expect("naru starts");
    let mut hint = String::new();
    BufReader::new(naru_run.stderr.take().expect("it is piped")).read_line(&mut hint).expect("a line");
    assert!(hint.starts_with("naru: nginx listens on port 80, not on 8080: run it with --port "), "{hint}");
    assert!(hint.ends_with(":80\n"), "{hint}");
    signal(naru_run.id(), rustix::process::Signal::INT);
    assert!(naru_run.wait().expect("it ends").success());

    kubectl.run(&["delete", "deployment", "web"]).ok();
    kubectl.run(&["wait", "--for=delete", "pod", "-l", "app=web", "--timeout=60s"]).ok();
    leaves_nothing(&kubectl, linux.cluster.temp_dir()).await;
}

const MIXED: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: mixed}
spec:
  initContainers:
  - name: prepare
    image: BUSYBOX
    command: [sh, -c, 'echo made by Linux | tee /data/file > /data/journal']
    volumeMounts: [{name: data, mountPath: /data}]
  - {name: cache, image: REDIS, restartPolicy: Always, args: [redis-server, --bind, 127.0.0.1]}
  containers:
  - {name: wasm, image: 'hello:v1', ports: [{containerPort: 8080}]}
  - name: front
    image: guest-front:v1
    ports: [{containerPort: 8081}]
    env: [{name: BACK_URL, value: 'localhost:8082/file'}]
  - {name: journal, image: 'worker:v1', args: [journal, /data/journal], volumeMounts: [{name: data, mountPath: /data}]}
  - name: shell
    image: BUSYBOX
    command: [httpd, -f, -p, '127.0.0.1:8082', -h, /data]
    volumeMounts: [{name: data, mountPath: /data, readOnly: true}]
  volumes: [{name: data, emptyDir: {}}]
";

#[tokio::test]
async fn a_pod_of_wasm_and_linux_containers_shares_localhost_and_volumes() {
    let namespace = Namespace::create_with_linux();
    namespace.import_samples(&["hello", "guest-front", "worker"]);
    let kubectl = namespace.kubectl();
    kubectl.apply(&MIXED.replace("BUSYBOX", &image("busybox")).replace("REDIS", &image("redis")));
    ready(&kubectl, "mixed");
    let shell = |script: &str| kubectl.run(&["exec", "mixed", "-c", "shell", "--", "sh", "-c", script]);
    assert_eq!(shell("cat /data/file").ok(), "made by Linux\n");
    assert_ne!(shell("touch /data/file").code, 0, "the mount is read-only");
    assert!(shell("wget -qO- http://localhost:8080/").ok().contains("Hello from WebAssembly"));
    let address = kubectl.field("pod/mixed", ".status.podIP");
    assert!(get(&format!("http://{address}:8080/")).contains("Hello from WebAssembly"));
    assert_eq!(shell("printf 'PING\\r\\n' | nc -w 1 127.0.0.1 6379").ok(), "+PONG\r\n");
    eventually("WebAssembly reaches the Linux server", async || {
        let response = run("curl", &["-sS", "--max-time", "5", &format!("http://{address}:8081/")]);
        if response.contains("received: made by Linux") { Ok(()) } else { Err(response) }
    })
    .await;
    eventually("each has read the other's line", async || {
        let printed =
            shell("cat /data/journal").ok() + &kubectl.run(&["logs", "mixed", "-c", "journal"]).ok();
        if printed == "made by Linux\nstarted\nstart number 2\n" { Ok(()) } else { Err(printed) }
    })
    .await;

    // Redis listens on localhost only, which is where port-forward connects.
    let pods: kube::Api<Pod> = kube::Api::default_namespaced(namespace.client().await);
    let mut forwarder = pods.portforward("mixed", &[6379]).await.expect("a connection");
    let mut stream = forwarder.take_stream(6379).expect("a stream");
    stream.write_all(b"PING\r\n").await.expect("a request");
    let mut response = [0; 7];
    stream.read_exact(&mut response).await.expect("a response");
    assert_eq!(&response, b"+PONG\r\n");
}

#[tokio::test]
async fn with_host_network_wasm_and_linux_containers_share_the_localhost_of_the_host() {
    let linux = LinuxCluster::start().await;
    linux.cluster.import_samples(&["guest-front"]);
    let kubectl = linux.cluster.kubectl();
    let serve = "echo made by Linux > /tmp/index.html; exec httpd -f -p 127.0.0.1:8090 -h /tmp";
    let containers = json!([
        {"name": "front", "image": "guest-front:v1", "env": [{"name": "BACK_URL", "value": "localhost:8090"}]},
        {"name": "back", "image": image("busybox"), "command": ["sh", "-c", serve]},
    ]);
    create_pod(&kubectl, "mixed", &json!({"hostNetwork": true, "containers": containers}), &json!({}));
    ready(&kubectl, "mixed");
    eventually("each reaches the other", async || {
        let response = kubectl.run(&["exec", "mixed", "-c", "back", "--", "wget", "-qO-", "127.0.0.1:8080"]);
        if response.stdout.contains("made by Linux") { Ok(()) } else { Err(format!("{response:?}")) }
    })
    .await;
    let address = kubectl.field("pod/mixed", ".status.podIP");
    assert!(get(&format!("http://{address}:8080/")).contains("made by Linux"));

    // A wasm-only pod does not listen on the host's localhost, even if its image's kind was unknown when the pod
    // started.
    let alone = json!({"image": "late:v1", "imagePullPolicy": "Never", "command": null, "ports": [{"containerPort": 8081}]});
    create_pod(&kubectl, "alone", &json!({"hostNetwork": true}), &alone);
    kubectl.eventually_event("alone", "ErrImageNeverPull").await;
    linux.cluster.import(&naru_tests::sample("hello"), "late:v1");
    ready(&kubectl, "alone");
    assert!(std::net::TcpStream::connect("127.0.0.1:8081").is_err());
    let debug = format!("--image={}", image("busybox"));
    kubectl.run(&["debug", "alone", &debug, "-c", "debug", "--", "wget", "-qO-", "127.0.0.1:8081"]).ok();
    eventually("the debugger reaches the guest", async || {
        let log = kubectl.run(&["logs", "alone", "-c", "debug"]);
        if log.stdout.contains("Hello from WebAssembly") { Ok(()) } else { Err(format!("{log:?}")) }
    })
    .await;
}

#[tokio::test]
async fn a_wasm_pod_from_a_registry_has_a_namespace_only_if_the_host_has_its_port() {
    let linux = LinuxCluster::start().await;
    linux.cluster.import_samples(&["hello"]);
    linux.cluster.naru(&["image", "push", "hello:v1", &image("hello")]).ok();
    let (kubectl, before) = (linux.cluster.kubectl(), linux.leftovers());
    kubectl.run(&["run", "web", &format!("--image={}", image("hello")), "--port=8080"]).ok();
    ready(&kubectl, "web");
    assert_eq!(linux.leftovers(), before);
    let address = kubectl.field("pod/web", ".status.podIP");
    assert!(get(&format!("http://{address}:8080/")).contains("Hello from WebAssembly"));

    for (pod, taken) in [("four", "0.0.0.0:8081"), ("six", "[::]:8082")] {
        let taken: SocketAddr = taken.parse().expect("an address");
        let server = Socket::new(Domain::for_address(taken), Type::STREAM, None).expect("a socket");
        if taken.is_ipv6() {
            server.set_only_v6(true).expect("an option");
        }
        server.bind(&taken.into()).and_then(|()| server.listen(1)).expect("a port of this test's own");
        let port = taken.port();
        kubectl
            .run(&["run", pod, &format!("--image={}", image("hello")), &format!("--port={port}"), "--expose"])
            .ok();
        ready(&kubectl, pod);
        for address in [
            kubectl.pod_field(pod, ".status.podIP"),
            kubectl.field(&format!("service/{pod}"), ".spec.clusterIP"),
        ] {
            assert!(get(&format!("http://{address}:{port}/")).contains("Hello from WebAssembly"));
        }
    }
    kubectl.run(&["delete", "pods", "--all"]).ok();
    leaves_nothing(&kubectl, linux.cluster.temp_dir()).await;
}

#[tokio::test]
async fn kubectl_debug_brings_a_linux_shell_into_a_running_wasm_pod() {
    let linux = LinuxCluster::start().await;
    linux.cluster.import_samples(&["hello"]);
    let kubectl = linux.cluster.kubectl();
    kubectl.run(&["run", "first", "--image=hello:v1", "--port=8080"]).ok();
    ready(&kubectl, "first");
    let before = linux.leftovers();
    kubectl.run(&["run", "web", "--image=hello:v1", "--port=8080"]).ok();
    ready(&kubectl, "web");
    assert_eq!(linux.leftovers(), before, "a pod of WebAssembly alone has no namespace");

    let busybox = format!("--image={}", image("busybox"));
    let script = "wget -qO- http://localhost:8080/; sleep 1000";
    let debug = ["debug", "web", &busybox, "-c", "shell", "--attach=false", "--", "sh", "-c", script];
    kubectl.run(&debug).ok();
    eventually("the shell has sent its request", async || {
        let log = kubectl.run(&["logs", "web", "-c", "shell"]);
        if log.stdout.contains("Hello from WebAssembly") { Ok(()) } else { Err(log.stderr) }
    })
    .await;
    let address = kubectl.field("pod/web", ".status.podIP");
    assert!(get(&format!("http://{address}:8080/")).contains("Hello from WebAssembly"));
}

const LIMITED: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: NAME}
spec:
  restartPolicy: Never
  securityContext: {runAsUser: 1000, runAsGroup: 2000, fsGroup: 3000}
  containers:
  - name: main
    image: BUSYBOX
    command: [sh, -c, 'SCRIPT']
    resources: {limits: {memory: 20Mi, cpu: 500m}}
    securityContext:
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      capabilities: {drop: [ALL]}
      seccompProfile: {type: RuntimeDefault}
    volumeMounts: [{name: shared, mountPath: /shared}, {name: memory, mountPath: /memory}]
  volumes: [{name: shared, emptyDir: {}}, {name: memory, emptyDir: {medium: Memory, sizeLimit: 5Mi}}]
";

#[tokio::test]
async fn security_contexts_and_limits_act_on_linux_containers() {
    let namespace = Namespace::create_with_linux();
    let kubectl = namespace.kubectl();
    let start = |name: &str, script: &str| {
        let pod =
            LIMITED.replace("NAME", name).replace("BUSYBOX", &image("busybox")).replace("SCRIPT", script);
        kubectl.apply(&pod);
    };
    let terminated = async |name: &str| -> Value {
        eventually("the container has exited", async || {
            let text = kubectl.run(&["get", "pod", name, "-o", "json"]).ok();
            let pod: Value = serde_json::from_str(&text).expect("JSON");
            let state = pod["status"]["containerStatuses"][0]["state"].clone();
            if state["terminated"].is_object() { Ok(state["terminated"].clone()) } else { Err(state) }
        })
        .await
    };
    start(
        "told",
        "id; touch /file; touch /shared/file && ls -ln /shared; grep -E CapEff\\|Seccomp:\\|NoNew /proc/self/status; df /memory | tail -1; echo bye > /dev/termination-log; exit 3",
    );
    start("greedy", "tail /dev/zero");
    let printed = terminated("told").await;
    assert_eq!(
        (printed["exitCode"].as_i64(), printed["message"].as_str()),
        (Some(3), Some("bye\n")),
        "{printed}"
    );
    let log = kubectl.run(&["logs", "told"]).ok();
    for expected in [
        "uid=1000 gid=2000 groups=2000,3000",
        "touch: /file: Read-only file system",
        "1000     3000",
        "CapEff:\t0000000000000000",
        "NoNewPrivs:\t1",
        "Seccomp:\t2",
        "5120",
    ] {
        assert!(log.contains(expected), "{expected} is missing:\n{log}");
    }
    let greedy = terminated("greedy").await;
    assert_eq!((greedy["exitCode"].as_i64(), greedy["reason"].as_str()), (Some(137), Some("OOMKilled")));
}

const VOLUMES: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: volumes}
spec:
  initContainers:
  - name: prepare
    image: BUSYBOX
    command: [sh, -c, 'mkdir -p /all/part && echo kept > /all/part/file && ln -s /etc /all/escape']
    volumeMounts: [{name: data, mountPath: /all}]
  containers:
  - name: main
    image: BUSYBOX
    command: [sleep, '1000']
    volumeMounts:
    - {name: data, mountPath: /part, subPath: part}
    - {name: data, mountPath: /file, subPath: part/file}
    - {name: host, mountPath: /host}
  volumes: [{name: data, emptyDir: {}}, {name: host, hostPath: {path: 'HOST'}}, {name: unused, hostPath: {path: 'HOST/unused'}}]
";

#[tokio::test]
async fn linux_containers_mount_parts_of_volumes_and_directories_of_the_host() {
    let namespace = Namespace::create_with_linux();
    let kubectl = namespace.kubectl();
    let host = namespace.temp_dir().join("host");
    kubectl.apply(&VOLUMES.replace("BUSYBOX", &image("busybox")).replace("HOST", &host.to_string_lossy()));
    ready(&kubectl, "volumes");
    let script = "cat /part/file /file; echo $HOSTNAME; echo written > /host/file";
    let shell = kubectl.run(&["exec", "volumes", "--", "sh", "-c", script]).ok();
    assert_eq!(shell, "kept\nkept\nvolumes\n");
    assert_eq!(std::fs::read_to_string(host.join("file")).unwrap(), "written\n");
    assert!(!host.join("unused").exists(), "no container mounts it");

    let escaping =
        VOLUMES.replace("name: volumes", "name: escaping").replace("subPath: part}", "subPath: escape}");
    kubectl.apply(&escaping.replace("BUSYBOX", &image("busybox")).replace("HOST", &host.to_string_lossy()));
    kubectl.eventually_event("escaping", "it leaves the volume").await;
    let reason = ".status.containerStatuses[0].state.waiting.reason";
    kubectl.eventually_field("escaping", reason, "CreateContainerConfigError").await;
}

const REFUSED: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: root}
spec:
  securityContext: {runAsNonRoot: true}
  containers: [{name: main, image: BUSYBOX, command: [sleep, '1000']}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: mistyped}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers: [{name: main, image: BUSYBOX, command: [/nothere]}]
";

#[tokio::test]
async fn root_where_it_is_forbidden_and_missing_programs_are_reported_as_in_kubernetes() {
    let namespace = Namespace::create_with_linux();
    let kubectl = namespace.kubectl();
    kubectl.apply(&REFUSED.replace("BUSYBOX", &image("busybox")));
    eventually("the pod is refused", async || {
        let state = kubectl.field("pod/root", ".status.containerStatuses[0].state.waiting");
        let expected =
            state.contains("CreateContainerConfigError") && state.contains("image will run as root");
        if expected { Ok(()) } else { Err(state) }
    })
    .await;
    kubectl.run(&["wait", "--for=condition=Failed", "job/mistyped", "--timeout=60s"]).ok();
    let terminated = ".items[0].status.containerStatuses[0].state.terminated.exitCode";
    let pods = ["get", "pods", "-l", "job-name=mistyped", "-o", &format!("jsonpath={{{terminated}}}")];
    assert_eq!(kubectl.run(&pods).ok(), "128");
}

const SERVICES: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: server, labels: {app: server}}
spec:
  terminationGracePeriodSeconds: 0
  containers: [{name: web, image: NGINX}]
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec: {terminationGracePeriodSeconds: 0, containers: [{name: main, image: BUSYBOX, command: [sleep, '1000']}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: server}, ports: [{name: http, port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: mistyped}
spec: {selector: {app: server}, ports: [{port: 80, targetPort: 81}]}
---
apiVersion: v1
kind: Service
metadata: {name: empty}
spec: {selector: {app: nobody}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: names}
spec: {type: NodePort, ports: [{port: 5353, protocol: UDP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: names, labels: {kubernetes.io/service-name: names}}
addressType: IPv4
ports: [{port: 53, protocol: UDP}]
endpoints: [{addresses: [NODE]}]
---
apiVersion: v1
kind: Service
metadata: {name: registry-of-the-machine}
spec: {type: NodePort, ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: registry-of-the-machine, labels: {kubernetes.io/service-name: registry-of-the-machine}}
addressType: IPv4
ports: [{port: 5000}]
endpoints: [{addresses: [127.0.0.1]}]
";

#[tokio::test]
async fn services_show_servers_their_clients_and_outlive_the_runtime() {
    let mut linux = LinuxCluster::start().await;
    let kubectl = linux.cluster.kubectl();
    let node = kubectl.field("node/naru", ".status.addresses[0].address");
    let objects = SERVICES.replace("BUSYBOX", &image("busybox")).replace("NGINX", &image("nginx"));
    kubectl.apply(&objects.replace("NODE", &node));
    ready(&kubectl, "server");
    ready(&kubectl, "client");
    let shell = |pod: &str, script: &str| kubectl.run(&["exec", pod, "--", "sh", "-c", script]);
    let log = || kubectl.run(&["logs", "server", "-c", "web"]).ok();
    let address = |pod: &str| kubectl.field(&format!("pod/{pod}"), ".status.podIP");
    eventually("the Service responds", async || {
        let response = shell("client", "wget -qO- http://web/client");
        if response.stderr.contains("404") { Ok(()) } else { Err(response.stderr) }
    })
    .await;
    assert!(log().contains(&format!("{} - - ", address("client"))), "{}", log());

    // For connections from the node's own programs, and from a pod to itself, the server sees the node's address.
    let port = kubectl.field("service/web", ".spec.ports[0].nodePort");
    for url in [format!("http://{node}:{port}/"), format!("http://127.0.0.1:{port}/")] {
        assert!(get(&url).contains("Welcome to nginx!"));
    }
    assert!(shell("server", "wget -qO- http://web/itself").stderr.contains("404"));
    assert!(log().lines().any(|line| line.starts_with(&node) && line.contains("/itself")), "{}", log());
    assert!(shell("client", &format!("wget -qO- http://{node}:{port}/")).ok().contains("Welcome"));

    // A Service must not expose what this host serves only locally.
    for refused in ["mistyped", "empty", "registry-of-the-machine"] {
        let response = shell("client", &format!("wget -qO- http://{refused}/"));
        assert!(response.stderr.contains("Connection refused"), "{refused}: {}", response.stderr);
    }
    // The node's name server, as an endpoint over UDP.
    let names = kubectl.field("service/names", ".spec.clusterIP");
    let port = kubectl.field("service/names", ".spec.ports[0].nodePort");
    for server in [format!("{names}:5353"), format!("{node}:{port}")] {
        let response = shell("client", &format!("nslookup web.default.svc.cluster.local {server}"));
        assert!(response.stdout.contains("Name:\tweb.default.svc.cluster.local"), "{response:?}");
    }
    let web = kubectl.field("service/web", ".spec.clusterIP");
    for (query, expected) in [
        ("-type=SRV _http._tcp.web.default.svc.cluster.local", " 80 web.default.svc.cluster.local"),
        (&web, "name = web.default.svc.cluster.local"),
    ] {
        let response = shell("client", &format!("nslookup {query}"));
        assert!(response.stdout.contains(expected), "{response:?}");
    }

    // A connection through the Service survives without the runtime.
    let script = format!(
        "(sleep 3; printf 'GET /later HTTP/1.0\\r\\n\\r\\n') | nc {web} 80 > /tmp/response & sleep 0.3; echo open"
    );
    assert_eq!(shell("client", &script).ok(), "open\n");
    let pid = linux.cluster.data_dir().join("nodes/naru/runtime/runtime.pid");
    let pid = std::fs::read_to_string(pid).expect("the runtime's id").trim().parse().expect("a number");
    naru_tests::signal(pid, rustix::process::Signal::KILL);
    eventually("the response has come", async || {
        let response = shell("client", "cat /tmp/response");
        if response.stdout.contains("404 Not Found") { Ok(()) } else { Err(response.stderr) }
    })
    .await;
    assert!(shell("client", "wget -qO- http://web/").ok().contains("Welcome to nginx!"));

    assert!(run("nft", &["list", "tables"]).contains("naru"));
    linux.cluster.stop();
    // The tables of iptables belong to the host and stay, without our rules.
    let rules = run("nft", &["list", "ruleset"]);
    assert!(!rules.contains("naru") && !rules.contains("addr"), "{rules}");
}

const DUAL_STACK: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: linux, labels: {app: linux}}
spec:
  terminationGracePeriodSeconds: 0
  containers: [{name: main, image: REDIS, args: [redis-server, --protected-mode, 'no']}]
---
apiVersion: v1
kind: Pod
metadata: {name: wasm, labels: {app: wasm}}
spec: {containers: [{name: main, image: 'hello:v1', ports: [{containerPort: 8080}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: linux}
spec: {ipFamilyPolicy: PreferDualStack, selector: {app: linux}, ports: [{port: 6379}]}
---
apiVersion: v1
kind: Service
metadata: {name: wasm}
spec: {ipFamilyPolicy: PreferDualStack, selector: {app: wasm}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: six}
spec: {ipFamilies: [IPv6], selector: {app: wasm}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: front}
spec:
  containers:
  - {name: main, image: 'guest-front:v1', ports: [{containerPort: 8080}], env: [{name: BACK_URL, value: six}]}
";

#[tokio::test]
async fn pods_and_services_have_ipv6_addresses_too() {
    let namespace = Namespace::create_with_linux();
    namespace.import_samples(&["hello", "guest-front"]);
    let kubectl = namespace.kubectl();
    kubectl.apply(&DUAL_STACK.replace("REDIS", &image("redis")));
    ready(&kubectl, "linux");
    ready(&kubectl, "wasm");
    let shell = |script: &str| kubectl.run(&["exec", "linux", "--", "sh", "-c", script]);
    let [redis, hello] =
        ["linux", "wasm"].map(|name| kubectl.field(&format!("service/{name}"), ".spec.clusterIPs[1]"));
    let [redis_pod, hello_pod] =
        ["linux", "wasm"].map(|name| kubectl.field(&format!("pod/{name}"), ".status.podIPs[1].ip"));
    assert!(redis.contains(':') && hello_pod.contains(':'), "{redis} {hello_pod}");

    eventually("the Service responds", async || {
        let response = shell(&format!("wget -qO- 'http://[{hello}]/'"));
        if response.stdout.contains("Hello from WebAssembly") { Ok(()) } else { Err(response.stderr) }
    })
    .await;
    assert!(get(&format!("http://[{hello}]/")).contains("Hello from WebAssembly"));
    assert!(get(&format!("http://[{hello_pod}]:8080/")).contains("Hello from WebAssembly"));
    let client = |address: &str| {
        shell(&format!("printf 'CLIENT INFO\\r\\n' | nc -w 1 {address} 6379 | grep -o ' addr=.*:[0-9]* '"))
            .ok()
    };
    assert!(client(&redis_pod).contains(&format!(" addr=[{redis_pod}]:")), "{}", client(&redis_pod));
    // A pod that reaches itself through a Service is shown as the node.
    let node = kubectl.field("node/naru", ".status.addresses[1].address");
    assert!(client(&redis).contains(&format!(" addr=[{node}]:")), "{}", client(&redis));
    let names = shell(&format!("nslookup linux.{namespace}.svc.cluster.local")).stdout;
    assert!(names.contains(&redis), "{names}");

    // An IPv6-only Service is reachable from everywhere.
    assert_eq!(kubectl.field("service/six", ".spec.ipFamilyPolicy"), "SingleStack");
    let six = kubectl.field("service/six", ".spec.clusterIPs[*]");
    assert!(get(&format!("http://[{six}]/")).contains("Hello from WebAssembly"));
    assert!(shell("wget -qO- http://six/").ok().contains("Hello from WebAssembly"));
    let names = shell(&format!("nslookup six.{namespace}.svc.cluster.local")).stdout;
    assert!(names.contains(&six) && !names.contains("Address: 10."), "{names}");
    ready(&kubectl, "front");
    let front = kubectl.field("pod/front", ".status.podIP");
    let response = get(&format!("http://{front}:8080/"));
    assert!(response.contains("Hello from WebAssembly"), "{response}");
}

#[tokio::test]
async fn the_host_and_both_kinds_of_pods_reach_each_other_over_ipv4_and_ipv6() {
    let namespace = Namespace::create_with_linux();
    namespace.import_samples(&["hello", "guest-front"]);
    let kubectl = namespace.kubectl();
    for (name, is_on_host) in [("machine", true), ("linux", false)] {
        let serve = format!("echo Hello from {name} > /tmp/index.html; exec httpd -f -p 8099 -h /tmp");
        let probe = json!({"tcpSocket": {"port": 8099}, "periodSeconds": 1});
        let main = json!({"command": ["sh", "-c", serve], "readinessProbe": probe});
        start_pod(&kubectl, name, &json!({"hostNetwork": is_on_host}), &main);
    }
    start_pod(&kubectl, "client", &json!({}), &json!({}));
    let guest = |image: &str, env: Value| json!({"image": image, "command": null, "env": env});
    start_pod(&kubectl, "wasm", &json!({}), &guest("hello:v1", json!([])));

    let servers = [
        ("machine", 8099, "node/naru", ".status.addresses[?(@.type=='InternalIP')].address"),
        ("linux", 8099, "pod/linux", ".status.podIPs[*].ip"),
        ("WebAssembly", 8080, "pod/wasm", ".status.podIPs[*].ip"),
    ];
    for (name, port, object, path) in servers {
        let addresses = kubectl.field(object, path);
        let (four, six) = addresses.split_once(' ').expect("two addresses");
        for (family, server) in [(4, format!("{four}:{port}")), (6, format!("[{six}]:{port}"))] {
            let front = format!("to-{}-{family}", name.to_lowercase());
            let env = json!([{"name": "BACK_URL", "value": server}]);
            start_pod(&kubectl, &front, &json!({}), &guest("guest-front:v1", env));
            let responses = [
                get(&format!("http://{server}/")),
                in_pod(&kubectl, "client", &format!("wget -qO- 'http://{server}/'")),
                get(&format!("http://{}:8080/", kubectl.pod_field(&front, ".status.podIP"))),
            ];
            let is_right = |response: &String| response.contains(&format!("Hello from {name}"));
            assert!(responses.iter().all(is_right), "{server}: {responses:?}");
        }
    }
}

const SCTP: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: server, labels: {app: sctp}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: BUSYBOX
    command: [sleep, '100100']
    ports: [{containerPort: 5000, hostPort: 5002, protocol: SCTP}]
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec: {terminationGracePeriodSeconds: 0, containers: [{name: main, image: BUSYBOX, command: [sleep, '100200']}]}
---
apiVersion: v1
kind: Service
metadata: {name: sctp}
spec: {selector: {app: sctp}, ports: [{port: 5001, targetPort: 5000, protocol: SCTP}]}
";

/// A raw SCTP socket in the network of the only process with these arguments. Raw sockets work on a kernel without
/// SCTP, too.
fn sctp_socket(arguments: &str) -> Socket {
    let pid = run("pgrep", &["-fx", arguments]);
    let network = File::open(format!("/proc/{}/ns/net", pid.trim())).expect("the pod's network");
    let open = move || {
        setns(network, CloneFlags::CLONE_NEWNET).expect("entered");
        Socket::new(Domain::IPV4, Type::RAW, Some(132.into())).expect("a socket")
    };
    let socket = std::thread::spawn(open).join().expect("a socket");
    socket.set_read_timeout(Some(Duration::from_millis(200))).expect("a time-out");
    socket
}

/// An SCTP INIT packet (RFC 9260).
fn sctp_init(from: u16, to: u16) -> Vec<u8> {
    let init = [1, 0, 0, 20, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1];
    let mut packet = [&from.to_be_bytes()[..], &to.to_be_bytes(), &[0; 8], &init].concat();
    let step = |sum: u32| if sum & 1 == 1 { (sum >> 1) ^ 0x82f6_3b78 } else { sum >> 1 };
    let sum =
        packet.iter().fold(u32::MAX, |sum, byte| (0..8).fold(sum ^ u32::from(*byte), |sum, _| step(sum)));
    packet[8..12].copy_from_slice(&(!sum).to_le_bytes());
    packet
}

#[tokio::test]
async fn services_and_host_ports_carry_sctp_between_linux_pods() {
    let namespace = Namespace::create_with_linux();
    let kubectl = namespace.kubectl();
    kubectl.apply(&SCTP.replace("BUSYBOX", &image("busybox")));
    ready(&kubectl, "server");
    ready(&kubectl, "client");
    let service = kubectl.field("service/sctp", ".spec.clusterIP");
    let node = kubectl.field("node/naru", ".status.addresses[0].address");
    let client_address = kubectl.field("pod/client", ".status.podIP");
    let (server, client) = (sctp_socket("sleep 100100"), sctp_socket("sleep 100200"));
    let mut from = 1024;
    for (address, port) in [(service, 5001), (node, 5002)] {
        let to = SocketAddr::new(address.parse().expect("an address"), 0).into();
        eventually(&format!("{address}:{port} leads to the server"), async || {
            from += 1;
            client.send_to(&sctp_init(from, port), &to).map_err(|error| error.to_string())?;
            let mut packet = [0; 100];
            let length = (&server).read(&mut packet).map_err(|error| error.to_string())?;
            // The ports follow the IP header of 20 bytes.
            let expected = [from.to_be_bytes(), 5000_u16.to_be_bytes()].concat();
            let sender = Ipv4Addr::from([packet[12], packet[13], packet[14], packet[15]]).to_string();
            let is_right = length == 52 && packet[20..24] == expected && sender == client_address;
            if is_right { Ok(()) } else { Err(format!("{sender}: {:?}", &packet[..length])) }
        })
        .await;
    }
}
