//! The fields of a pod's spec, as programs in Linux containers see them.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{Ipv4Addr, TcpListener, UdpSocket},
    process::{Command, Stdio},
};

use naru_tests::{
    Cluster, Kubectl, Namespace, eventually,
    linux::{LinuxCluster, PRIVATE_REGISTRY, image, leaves_nothing, own_mounts, run},
};
use nix::mount::MsFlags;
use serde_json::json;

use crate::{create_pod, in_pod, own_mounts_for_crun, start_pod};

/// The resolv.conf of a host with systemd-resolved.
const RESOLV_CONF: &str = "nameserver 127.0.0.53\nsearch corp.example\noptions edns0\n";
const CLUSTER_SEARCHES: &str = "default.svc.cluster.local svc.cluster.local cluster.local corp.example";

#[tokio::test]
async fn names_and_namespaces_are_those_that_the_pod_requests() {
    own_mounts(MsFlags::MS_PRIVATE);
    let linux = LinuxCluster::start_with(&[], use_local_resolver).await;
    let kubectl = linux.cluster.kubectl();
    dns_policies_act(&kubectl);
    the_hosts_file_has_all_addresses_of_the_pod(&kubectl);
    guests_query_the_name_servers_of_their_pod(&linux.cluster).await;
    the_node_s_dns_server_follows_its_configuration(&linux.cluster).await;
    the_host_name_can_be_the_full_one(&kubectl).await;
    namespaces_can_be_those_of_the_host(&kubectl);
    containers_can_see_each_others_processes(&kubectl).await;
    sysctls_let_all_users_listen_unless_the_pod_has_others(&kubectl);
    kubectl.run(&["delete", "pods", "--all"]).ok();
    leaves_nothing(&kubectl, &linux.cluster.data_dir()).await;
}

/// Gives the test's host a name server on 127.0.0.53, which knows only `printer.corp.example`.
fn use_local_resolver(cluster: &Cluster) {
    const QUESTION: &[u8] = b"\x07printer\x04corp\x07example\0\0\x01\0\x01";
    const ANSWER: &[u8] = &[0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 5, 0, 4, 192, 0, 2, 7];
    let file = cluster.temp_dir().join("resolv.conf");
    fs::write(&file, RESOLV_CONF).expect("a file");
    run("mount", &["--bind", &file.to_string_lossy(), "/etc/resolv.conf"]);
    let socket = UdpSocket::bind("127.0.0.53:53").expect("a port of this test's own");
    // The thread exits with the process.
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut query) {
            let (id, question) = (&query[..2], &query[12..length]);
            let response = if question.starts_with(QUESTION) {
                [id, &[0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0], QUESTION, ANSWER].concat()
            } else {
                [id, &[0x81, 0x80], &query[4..12], question].concat()
            };
            socket.send_to(&response, client).expect("a response");
        }
    });
}

fn dns_policies_act(kubectl: &Kubectl) {
    let node = kubectl.field("node/naru", ".status.addresses[0].address");
    let own = json!({"nameservers": ["192.0.2.53"], "searches": ["own.example"], "options": [{"name": "ndots", "value": "2"}]});
    for (name, spec, expected) in [
        (
            "added",
            json!({"dnsConfig": own}),
            format!(
                "nameserver {node}\nnameserver 192.0.2.53\nsearch {CLUSTER_SEARCHES} own.example\noptions ndots:2\n"
            ),
        ),
        (
            "none",
            json!({"dnsPolicy": "None", "dnsConfig": own}),
            "nameserver 192.0.2.53\nsearch own.example\noptions ndots:2\n".to_owned(),
        ),
        ("default", json!({"dnsPolicy": "Default"}), RESOLV_CONF.replace("127.0.0.53", &node)),
        ("on-host", json!({"hostNetwork": true}), RESOLV_CONF.to_owned()),
        (
            "beside-host",
            json!({"hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet"}),
            format!("nameserver {node}\nsearch {CLUSTER_SEARCHES}\noptions ndots:5\n"),
        ),
    ] {
        start_pod(kubectl, name, &spec, &json!({}));
        assert_eq!(in_pod(kubectl, name, "cat /etc/resolv.conf"), expected, "{name}");
    }
    // `ping` prints the address that it has found. No route leads there.
    let resolve = |pod, name| in_pod(kubectl, pod, &format!("ping -4 -c 1 -W 1 {name} 2>&1 | head -1"));
    let api = kubectl.field("service/kubernetes", ".spec.clusterIP");
    for (pod, name, address) in [
        ("added", "kubernetes", &*api),
        ("beside-host", "kubernetes", &*api),
        ("added", "printer", "192.0.2.7"),
        ("default", "printer", "192.0.2.7"),
        ("on-host", "printer", "192.0.2.7"),
    ] {
        let response = resolve(pod, name);
        assert!(response.contains(&format!("({address})")), "{name} in {pod}: {response}");
    }
}

/// Resolves `printer.own.example` to `address` on port 53 of `server`: over TCP only, as if the response were long.
fn serve_own_names(server: &str, address: Ipv4Addr) {
    const QUESTION: &[u8] = b"\x07printer\x03own\x07example\0\0\x01\0\x01";
    let datagrams = UdpSocket::bind((server, 53)).expect("a port of this test's own");
    let listener = TcpListener::bind((server, 53)).expect("a port of this test's own");
    // The threads exit with the process.
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((length, client)) = datagrams.recv_from(&mut query) {
            let flags = if query[12..length] == *QUESTION { [0x83, 0x80] } else { [0x81, 0x83] };
            datagrams
                .send_to(&[&query[..2], &flags, &query[4..length]].concat(), client)
                .expect("a response");
        }
    });
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut query = [0; 14 + QUESTION.len()];
            stream.read_exact(&mut query).expect("a query");
            let (header, record) =
                ([0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0], [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 5, 0, 4]);
            let response = [&query[2..4], &header, QUESTION, &record, &address.octets()].concat();
            stream.write_all(&[&[0, response.len() as u8], &response[..]].concat()).expect("a response");
        }
    });
}

async fn guests_query_the_name_servers_of_their_pod(cluster: &Cluster) {
    let kubectl = cluster.kubectl();
    cluster.import_samples(&["hello", "guest-front"]);
    kubectl.run(&["run", "back", "--image=hello:v1", "--port=8080", "--expose"]).ok();
    run("ip", &["address", "add", "172.30.0.53", "dev", "lo"]);
    let back = kubectl.field("service/back", ".spec.clusterIP").parse().expect("an address");
    serve_own_names("172.30.0.53", back);
    // No route leads to the first server.
    let own =
        json!({"nameservers": ["172.30.0.52", "172.30.0.53"], "searches": ["none.example", "own.example"]});
    serve_own_names("127.0.0.54", back);
    let own = json!({"dnsPolicy": "None", "dnsConfig": own});
    let local = json!({"nameservers": ["127.0.0.54"], "searches": ["own.example"]});
    let on_host = json!({"dnsPolicy": "None", "dnsConfig": local, "hostNetwork": true});
    for (pod, spec, name, expected) in [
        ("asks-own", &own, "printer", "Hello from WebAssembly"),
        ("asks-cluster", &own, "back.default.svc.cluster.local", "does not respond"),
        ("asks-machine", &on_host, "printer", "Hello from WebAssembly"),
    ] {
        let env = json!([{"name": "BACK_URL", "value": format!("{name}:8080")}]);
        let main = json!({"image": "guest-front:v1", "command": null, "env": env});
        start_pod(&kubectl, pod, spec, &main);
        let url = format!("http://{}:8080/", kubectl.pod_field(pod, ".status.podIP"));
        eventually(&format!("{pod} says {expected:?}"), async || {
            let response = run("curl", &["-sS", "--max-time", "30", &url]);
            if response.contains(expected) { Ok(()) } else { Err(response) }
        })
        .await;
    }
}

fn the_hosts_file_has_all_addresses_of_the_pod(kubectl: &Kubectl) {
    let hosts = in_pod(kubectl, "added", "cat /etc/hosts");
    assert!(hosts.starts_with("# Kubernetes-managed hosts file.\n"), "{hosts}");
    let own: Vec<_> = hosts.lines().filter_map(|line| line.strip_suffix("\tadded")).collect();
    assert_eq!(own.join(" "), kubectl.pod_field("added", ".status.podIPs[*].ip"));
    let hosts = in_pod(kubectl, "on-host", "cat /etc/hosts");
    assert!(hosts.starts_with("# Kubernetes-managed hosts file (host network).\n"), "{hosts}");
}

/// The Service `kube-dns` leads to the node's server, which follows the host's resolv.conf and the stub domains.
async fn the_node_s_dns_server_follows_its_configuration(cluster: &Cluster) {
    let kubectl = cluster.kubectl();
    let address = ["get", "service/kube-dns", "-n", "kube-system", "-o", "jsonpath={.spec.clusterIP}"];
    let dns = json!({"nameservers": [kubectl.run(&address).ok()]});
    start_pod(&kubectl, "by-service", &json!({"dnsPolicy": "None", "dnsConfig": dns}), &json!({}));
    let resolves = async |name: &str, address: &str| {
        eventually(&format!("{name} is {address}"), async || {
            let response =
                in_pod(&kubectl, "by-service", &format!("ping -4 -c 1 -W 1 {name} 2>&1 | head -1"));
            if response.contains(&format!("({address})")) { Ok(()) } else { Err(response) }
        })
        .await;
    };
    let api = kubectl.field("service/kubernetes", ".spec.clusterIP");
    kubectl
        .run(&[
            "create",
            "service",
            "externalname",
            "api",
            "--external-name=kubernetes.default.svc.cluster.local",
        ])
        .ok();
    resolves("api.default.svc.cluster.local", &api).await;

    serve_own_names("127.0.0.55", Ipv4Addr::new(192, 0, 2, 55));
    serve_own_names("127.0.0.56", Ipv4Addr::new(192, 0, 2, 56));
    let resolv_conf = cluster.temp_dir().join("resolv.conf");
    fs::write(&resolv_conf, "nameserver 127.0.0.55\n").expect("a file");
    resolves("printer.own.example", "192.0.2.55").await;
    let domains = r#"--from-literal=stubDomains={"own.example": ["127.0.0.56"]}"#;
    kubectl.run(&["create", "configmap", "kube-dns", "-n", "kube-system", domains]).ok();
    resolves("printer.own.example", "192.0.2.56").await;
    kubectl.run(&["delete", "configmap", "kube-dns", "-n", "kube-system"]).ok();
    resolves("printer.own.example", "192.0.2.55").await;
    fs::write(&resolv_conf, RESOLV_CONF).expect("a file");
}

async fn the_host_name_can_be_the_full_one(kubectl: &Kubectl) {
    start_pod(kubectl, "db-0", &json!({"subdomain": "db", "setHostnameAsFQDN": true}), &json!({}));
    assert_eq!(in_pod(kubectl, "db-0", "hostname"), "db-0.db.default.svc.cluster.local\n");
    create_pod(kubectl, "long", &json!({"subdomain": "s".repeat(40), "setHostnameAsFQDN": true}), &json!({}));
    kubectl.eventually_event("long", "is too long: 71 characters").await;
}

fn namespaces_can_be_those_of_the_host(kubectl: &Kubectl) {
    start_pod(kubectl, "inside", &json!({"hostNetwork": true, "hostPID": true, "hostIPC": true}), &json!({}));
    for kind in ["net", "pid", "ipc", "uts"] {
        let own = fs::read_link(format!("/proc/thread-self/ns/{kind}")).expect("a namespace");
        let is_own =
            |pod| own.as_os_str() == in_pod(kubectl, pod, &format!("readlink /proc/self/ns/{kind}")).trim();
        assert!(is_own("inside") && !is_own("default"), "{kind}");
    }
}

async fn containers_can_see_each_others_processes(kubectl: &Kubectl) {
    let other = json!({"name": "other", "image": image("busybox"), "command": ["sleep", "1234"], "restartPolicy": "Always"});
    start_pod(
        kubectl,
        "shared",
        &json!({"shareProcessNamespace": true, "initContainers": [other]}),
        &json!({}),
    );
    assert!(in_pod(kubectl, "shared", "ps").contains("sleep 1234"));
    start_pod(kubectl, "apart", &json!({"initContainers": [other]}), &json!({}));
    assert!(!in_pod(kubectl, "apart", "ps").contains("sleep 1234"));

    let busybox = format!("--image={}", image("busybox"));
    kubectl
        .run(&["debug", "apart", &busybox, "--target=main", "-c", "spy", "--attach=false", "--", "ps"])
        .ok();
    eventually("the debugger sees the processes of its target", async || {
        let log = kubectl.run(&["logs", "apart", "-c", "spy"]).stdout;
        if log.contains("sleep 1000") && !log.contains("sleep 1234") { Ok(()) } else { Err(log) }
    })
    .await;
}

fn sysctls_let_all_users_listen_unless_the_pod_has_others(kubectl: &Kubectl) {
    let script = "httpd -p 80 > /dev/null 2>&1 && echo listens; cat /proc/sys/net/ipv4/ping_group_range";
    start_pod(kubectl, "user", &json!({"securityContext": {"runAsUser": 1000}}), &json!({}));
    assert_eq!(in_pod(kubectl, "user", script), "listens\n0\t2147483647\n");
    let sysctls = json!([
        {"name": "net/ipv4/ip_unprivileged_port_start", "value": "1024"},
        {"name": "net.ipv4.ping_group_range", "value": "5 7"},
    ]);
    start_pod(
        kubectl,
        "tuned",
        &json!({"securityContext": {"runAsUser": 1000, "sysctls": sysctls}}),
        &json!({}),
    );
    assert_eq!(in_pod(kubectl, "tuned", script), "5\t7\n");
}

#[tokio::test]
async fn containers_run_and_stop_as_the_pod_specifies() {
    own_mounts_for_crun();
    let mut linux = LinuxCluster::start().await;
    linux.start_private_registry().await;
    let (cluster, kubectl) = (&linux.cluster, linux.cluster.kubectl());
    hooks_run_and_a_failed_probe_restarts(cluster).await;
    logs_are_followed_and_exec_has_a_terminal(&kubectl);
    a_seccomp_profile_of_the_node_acts(cluster);
    a_user_namespace_is_refused(&kubectl).await;
    a_host_path_has_its_mounts_unless_it_is_recursively_read_only(cluster);
    the_volume_of_an_image_is_writable(&kubectl).await;
    a_runtime_class_chooses_crun(cluster);
    a_private_registry_needs_a_pull_secret(&kubectl).await;
    kubectl.run(&["delete", "pods", "--all"]).ok();
    leaves_nothing(&kubectl, cluster.temp_dir()).await;
}

async fn hooks_run_and_a_failed_probe_restarts(cluster: &Cluster) {
    let (kubectl, dir) = (cluster.kubectl(), cluster.temp_dir().join("hooks"));
    let exec = |script: &str| json!({"exec": {"command": ["sh", "-c", script]}});
    let mut probe = exec("test ! -e /sick");
    (probe["periodSeconds"], probe["failureThreshold"], probe["timeoutSeconds"]) =
        (1.into(), 1.into(), 30.into());
    let main = json!({
        "command": ["sh", "-c", "trap exit TERM; sleep 1000 & wait"],
        "lifecycle": {"postStart": exec("echo start >> /hooks/log"), "preStop": exec("echo stop >> /hooks/log")},
        "livenessProbe": probe,
        "volumeMounts": [{"name": "hooks", "mountPath": "/hooks"}],
    });
    let volumes = json!([{"name": "hooks", "hostPath": {"path": dir, "type": "DirectoryOrCreate"}}]);
    start_pod(&kubectl, "probed", &json!({"terminationGracePeriodSeconds": 30, "volumes": volumes}), &main);
    in_pod(&kubectl, "probed", "touch /sick");
    kubectl.eventually_field("probed", ".status.containerStatuses[0].restartCount", "1").await;
    eventually("the hooks have run", async || {
        let log = fs::read_to_string(dir.join("log")).unwrap_or_default();
        if log == "start\nstop\nstart\n" { Ok(()) } else { Err(log) }
    })
    .await;
}

fn logs_are_followed_and_exec_has_a_terminal(kubectl: &Kubectl) {
    start_pod(kubectl, "talks", &json!({}), &json!({"command": ["sh", "-c", "echo first; exec sleep 1000"]}));
    let mut logs =
        kubectl.command(&["logs", "-f", "talks"]).stdout(Stdio::piped()).spawn().expect("kubectl starts");
    let mut lines = BufReader::new(logs.stdout.take().expect("it is piped")).lines().map_while(Result::ok);
    assert_eq!(lines.next().as_deref(), Some("first"));
    in_pod(kubectl, "talks", "echo second > /proc/1/fd/1");
    assert_eq!(lines.next().as_deref(), Some("second"));
    logs.kill().expect("it runs");
    logs.wait().expect("it ends");

    // `script` gives kubectl a terminal.
    let plain = kubectl.command(&[]);
    let line = format!("{} exec -it talks -- sh -c 'tty; exit 5'", plain.get_program().display());
    let mut command = Command::new("script");
    command
        .args(["-qec", &line, "/dev/null"])
        .envs(plain.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let output = command.stdin(Stdio::null()).output().expect("script is installed");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("/dev/pts/") && output.status.code() == Some(5), "{output:?}");
}

fn a_seccomp_profile_of_the_node_acts(cluster: &Cluster) {
    let (kubectl, dir) = (cluster.kubectl(), cluster.kubelet_dir().join("seccomp"));
    let refused = json!({"names": ["symlink", "symlinkat"], "action": "SCMP_ACT_ERRNO"});
    fs::create_dir(&dir).expect("a directory");
    let profile = json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [refused]});
    fs::write(dir.join("no-links.json"), profile.to_string()).expect("a profile");
    let context = json!({"seccompProfile": {"type": "Localhost", "localhostProfile": "no-links.json"}});
    start_pod(&kubectl, "filtered", &json!({"securityContext": context}), &json!({}));
    let response = in_pod(&kubectl, "filtered", "touch /file && ! ln -s /file /link 2>&1");
    assert!(response.contains("Operation not permitted"), "{response}");
}

async fn a_user_namespace_is_refused(kubectl: &Kubectl) {
    create_pod(kubectl, "own-users", &json!({"hostUsers": false}), &json!({}));
    kubectl.eventually_event("own-users", "cannot have `hostUsers: false`").await;
    let reason = ".status.containerStatuses[0].state.waiting.reason";
    kubectl.eventually_field("own-users", reason, "CreateContainerError").await;
}

fn a_host_path_has_its_mounts_unless_it_is_recursively_read_only(cluster: &Cluster) {
    let (kubectl, dir) = (cluster.kubectl(), cluster.temp_dir().join("host"));
    let inner = dir.join("inner").display().to_string();
    fs::create_dir_all(&inner).expect("a directory");
    run("mount", &["-t", "tmpfs", "tmpfs", &inner]);
    let mount =
        json!({"name": "host", "mountPath": "/host", "readOnly": true, "recursiveReadOnly": "Enabled"});
    let volumes = json!([{"name": "host", "hostPath": {"path": dir}}]);
    start_pod(&kubectl, "reader", &json!({"volumes": volumes}), &json!({"volumeMounts": [mount]}));
    let response = in_pod(&kubectl, "reader", "! touch /host/inner/file 2>&1");
    assert!(response.contains("Read-only file system"), "{response}");
    fs::write(dir.join("inner/file"), "mounted").expect("a file");
    let mount = json!({"name": "host", "mountPath": "/host"});
    start_pod(&kubectl, "all-mounts", &json!({"volumes": volumes}), &json!({"volumeMounts": [mount]}));
    assert_eq!(in_pod(&kubectl, "all-mounts", "cat /host/inner/file"), "mounted");
    run("umount", &[&inner]);
}

async fn the_volume_of_an_image_is_writable(kubectl: &Kubectl) {
    let main = json!({"image": image("redis"), "command": null, "securityContext": {"readOnlyRootFilesystem": true}});
    start_pod(kubectl, "redis", &json!({}), &main);
    eventually("Redis saves its data", async || {
        let response = in_pod(kubectl, "redis", "redis-cli save 2>&1; ls /data");
        if response == "OK\ndump.rdb\n" { Ok(()) } else { Err(response) }
    })
    .await;
    in_pod(kubectl, "redis", "! touch /file");
}

fn a_runtime_class_chooses_crun(cluster: &Cluster) {
    let kubectl = cluster.kubectl();
    kubectl.apply("apiVersion: node.k8s.io/v1\nkind: RuntimeClass\nmetadata: {name: light}\nhandler: crun");
    start_pod(&kubectl, "light", &json!({"runtimeClassName": "light"}), &json!({}));
    let id = kubectl.pod_field("light", ".status.containerStatuses[0].containerID").replace("naru://", "");
    assert!(cluster.data_dir().join("nodes/naru/runtime/linux/containers/oci/crun").join(id).exists());
    assert_eq!(in_pod(&kubectl, "light", "hostname"), "light\n");
}

async fn a_private_registry_needs_a_pull_secret(kubectl: &Kubectl) {
    let main = json!({"image": format!("{PRIVATE_REGISTRY}/nginx:v1")});
    create_pod(kubectl, "stranger", &json!({}), &main);
    kubectl.eventually_event("stranger", "ErrImagePull").await;
    let server = format!("--docker-server={PRIVATE_REGISTRY}");
    let login = ["--docker-username=ada", "--docker-password=secret"];
    kubectl.run(&[&["create", "secret", "docker-registry", "login", &server][..], &login].concat()).ok();
    start_pod(kubectl, "member", &json!({"imagePullSecrets": [{"name": "login"}]}), &main);
    // That the node has the image now is not enough.
    create_pod(kubectl, "late", &json!({}), &main);
    kubectl.eventually_event("late", "ErrImagePull").await;
    start_pod(kubectl, "second", &json!({"imagePullSecrets": [{"name": "login"}]}), &main);
    kubectl.eventually_event("second", "already present on machine").await;
}

#[tokio::test]
async fn a_container_has_the_privileges_and_devices_that_it_requests_and_no_others() {
    let namespace = Namespace::create_with_linux();
    let kubectl = namespace.kubectl();
    let aliases = json!({"hostAliases": [{"ip": "127.0.0.7", "hostnames": ["printer"]}]});
    start_pod(&kubectl, "plain", &aliases, &json!({}));
    start_pod(
        &kubectl,
        "admin",
        &json!({}),
        &json!({"securityContext": {"capabilities": {"add": ["NET_ADMIN"]}}}),
    );
    start_pod(&kubectl, "privileged", &json!({}), &json!({"securityContext": {"privileged": true}}));
    let address = kubectl.pod_field("plain", ".status.podIP");
    let hosts = in_pod(&kubectl, "plain", "cat /etc/hosts");
    assert!(
        hosts.contains(&format!("{address}\tplain\n")) && hosts.contains("127.0.0.7\tprinter\n"),
        "{hosts}"
    );

    let disk = LoopDevice::with(&namespace.temp_dir().join("disk"), "on the disk\n");
    let number = run("stat", &["--format=%Hr %Lr", &disk.0]);
    for (script, allowed) in [
        ("ip link set lo mtu 1400", &["admin", "privileged"][..]),
        ("test -n \"$(head -1 /proc/timer_list)\"", &["privileged"]), // A masked path.
        ("echo 5 > /proc/sys/net/ipv4/tcp_syn_retries", &["privileged"]),
        ("mount -t tmpfs tmpfs /tmp", &["privileged"]),
        (&format!("grep -q disk {}", disk.0), &["privileged"]),
        (&format!("mknod /disk b {} && grep -q disk /disk", number.trim()), &["privileged"]),
    ] {
        let may = |pod: &&str| kubectl.run(&["exec", pod, "--", "sh", "-c", script]).code == 0;
        assert_eq!(
            ["plain", "admin", "privileged"].into_iter().filter(may).collect::<Vec<_>>(),
            allowed,
            "{script}"
        );
    }

    let common = "volumeMode: Block, accessModes: [ReadWriteOnce], storageClassName: disks";
    kubectl.apply(&format!(
        "apiVersion: v1\nkind: PersistentVolume\nmetadata: {{name: disk}}\n\
         spec: {{{common}, capacity: {{storage: 1Mi}}, local: {{path: {}}}, nodeAffinity: {{required: {{nodeSelectorTerms: \
         [{{matchExpressions: [{{key: kubernetes.io/hostname, operator: Exists}}]}}]}}}}}}\n---\n\
         apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {{name: disk}}\n\
         spec: {{{common}, resources: {{requests: {{storage: 1Mi}}}}}}",
        disk.0
    ));
    let volumes = json!({"volumes": [{"name": "disk", "persistentVolumeClaim": {"claimName": "disk"}}]});
    start_pod(
        &kubectl,
        "owner",
        &volumes,
        &json!({"volumeDevices": [{"name": "disk", "devicePath": "/dev/own"}]}),
    );
    assert_eq!(in_pod(&kubectl, "owner", "head -1 /dev/own"), "on the disk\n");
}

/// The path of a block device, which is removed when this is dropped.
struct LoopDevice(String);

impl LoopDevice {
    /// Creates a device whose content begins with `text`, backed by `file`.
    fn with(file: &std::path::Path, text: &str) -> Self {
        fs::write(file, text.to_owned() + &"\n".repeat(4096 - text.len())).expect("a file");
        Self(run("losetup", &["--find", "--show", &file.to_string_lossy()]).trim().to_owned())
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        run("losetup", &["--detach", &self.0]);
    }
}

#[tokio::test]
async fn a_pod_gets_a_new_sandbox_when_its_shared_pid_namespace_ends() {
    let linux = LinuxCluster::start().await;
    let kubectl = linux.cluster.kubectl();
    linux.cluster.import_samples(&["hello"]);
    let main = json!({"name": "main", "image": image("busybox"), "command": ["sleep", "1000"]});
    let containers = json!([main, {"name": "web", "image": "hello:v1"}]);
    start_pod(
        &kubectl,
        "shared",
        &json!({"shareProcessNamespace": true, "containers": containers}),
        &json!({}),
    );
    let sandboxes = linux.cluster.data_dir().join("nodes/naru/runtime/linux/containers/namespaces");
    let sandbox = fs::read_dir(sandboxes).expect("a directory").flatten().next().expect("a sandbox");
    let pause = fs::read_to_string(sandbox.path().join("init.pid")).expect("it has a first process");
    naru_tests::signal(pause.parse().expect("a process id"), rustix::process::Signal::KILL);

    kubectl.eventually_event("shared", "Pod sandbox changed").await;
    kubectl.eventually_field("shared", ".status.containerStatuses[*].restartCount", "1 1").await;
    crate::ready(&kubectl, "shared");
    assert!(in_pod(&kubectl, "shared", "ps").contains("pause"));
    assert!(!in_pod(&kubectl, "shared", "wget -qO- 127.0.0.1:8080").is_empty());
    kubectl.run(&["delete", "pod", "shared"]).ok();
    leaves_nothing(&kubectl, linux.cluster.temp_dir()).await;
}

#[tokio::test]
async fn a_missing_program_terminates_its_container_at_once() {
    let namespace = Namespace::create_with_linux();
    let kubectl = namespace.kubectl();
    let container =
        |name: &str, command: &[&str]| json!({"name": name, "image": image("busybox"), "command": command});
    let containers = [container("first", &["mistyped"]), container("second", &["sleep", "1000"])];
    crate::create_pod(
        &kubectl,
        "half",
        &json!({"restartPolicy": "Never", "containers": containers}),
        &json!({}),
    );
    kubectl
        .eventually_field("half", ".status.containerStatuses[0].state.terminated.reason", "StartError")
        .await;

    let response = namespace.naru(&["run", &image("busybox"), "--", "mistyped"]);
    assert!(response.code != 0 && response.stderr.contains("executable file not found"), "{response:?}");
}
