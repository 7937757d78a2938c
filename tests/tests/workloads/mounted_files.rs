//! Mounted files and directories that change while a pod runs, and the limit of open files per pod.

use std::{
    fs,
    os::unix::{fs::MetadataExt as _, process::CommandExt as _},
    process::Command,
};

use naru_tests::{Clients, Cluster, DEADLINE, Kubectl, Namespace, bench::children, eventually, guest};
use rustix::process::{Resource, getrlimit};

fn namespace() -> (Namespace, Kubectl) {
    let namespace = Namespace::create();
    namespace.import(&guest("service02"), "service:v1");
    let kubectl = namespace.kubectl();
    (namespace, kubectl)
}

/// The status and text of a response from a pod's service.
async fn send_request(clients: &Clients, address: &str, path: &str) -> (u16, String) {
    // `/files` makes 1,500 calls in a row. Each waits for a file thread, and on a busy host for a core.
    let response =
        clients.http().get(format!("http://{address}{path}")).timeout(DEADLINE).send().await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mounted_directory_replaced_by_a_link_does_not_lead_outside() {
    let (namespace, kubectl) = namespace();
    let host = namespace.temp_dir().canonicalize().unwrap().join("host");
    fs::create_dir_all(host.join("volume")).unwrap();
    fs::create_dir(host.join("jail")).unwrap();
    fs::write(host.join("jail/secret"), "of the host").unwrap();
    std::os::unix::fs::symlink(host.join("jail"), host.join("volume/out")).unwrap();
    kubectl.apply(&format!(
        "\
apiVersion: v1
kind: Pod
metadata: {{name: swap}}
spec:
  containers:
  - {{name: reader, image: service:v1, ports: [{{containerPort: 8080}}], volumeMounts: [{{name: v, mountPath: /m, subPath: d}}]}}
  - {{name: swap, image: service:v1, ports: [{{containerPort: 8081}}], volumeMounts: [{{name: v, mountPath: /data}}]}}
  volumes: [{{name: v, emptyDir: {{}}}}]
---
apiVersion: v1
kind: Pod
metadata: {{name: refused}}
spec:
  containers: [{{name: c, image: service:v1, volumeMounts: [{{name: v, mountPath: /m, subPath: out/new}}]}}]
  volumes: [{{name: v, hostPath: {{path: {}}}}}]
",
        host.join("volume").display()
    ));
    kubectl.run(&["wait", "--for=condition=Ready", "pod/swap", "--timeout=60s"]).ok();
    let ip = kubectl.pod_field("swap", ".status.podIP");
    let (reader, swap) = (format!("{ip}:8080"), format!("{ip}:8081"));
    assert_eq!(send_request(&namespace, &reader, "/write-file/m/before").await.0, 200);
    let swapped =
        send_request(&namespace, &swap, &format!("/swap-file{}", host.join("jail").display())).await;
    assert_eq!(swapped, (200, String::new()));

    assert_eq!(send_request(&namespace, &reader, "/read-file/m/secret").await.0, 404);
    assert_eq!(send_request(&namespace, &reader, "/read-file/m/before").await, (200, "written".into()));
    assert_eq!(send_request(&namespace, &reader, "/write-file/m/after").await.0, 200);
    assert_eq!(send_request(&namespace, &swap, "/read-file/data/was/after").await, (200, "written".into()));

    let reason = ".status.containerStatuses[0].state.waiting.reason";
    kubectl.eventually_field("refused", reason, "CreateContainerConfigError").await;
    let jail: Vec<_> =
        fs::read_dir(host.join("jail")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(jail, ["secret"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_file_of_a_config_map_is_mounted_and_updated_by_a_restart() {
    let (namespace, kubectl) = namespace();
    namespace.import(&guest("command02"), "reader:v1");
    let config = |colour: &str| {
        format!(
            "apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: extra}}\ndata: {{extra.ini: colour={colour}}}\n"
        )
    };
    kubectl.apply(&config("blue"));
    kubectl.apply(
        "\
apiVersion: v1
kind: Pod
metadata: {name: restarts}
spec:
  containers:
  - name: reader
    image: reader:v1
    args: [/etc/app/extra.ini]
    volumeMounts: [{name: extra, mountPath: /etc/app/extra.ini, subPath: extra.ini}]
  volumes: [{name: extra, configMap: {name: extra}}]
---
apiVersion: v1
kind: Pod
metadata: {name: beside}
spec:
  containers:
  - name: web
    image: service:v1
    volumeMounts:
    - {name: scratch, mountPath: /etc/app}
    - {name: extra, mountPath: /etc/app/extra.ini, subPath: extra.ini}
  volumes: [{name: scratch, emptyDir: {}}, {name: extra, configMap: {name: extra}}]
",
    );
    let prints = async |text: &str| {
        eventually(&format!("the command prints {text}"), async || {
            let log = kubectl.run(&["logs", "restarts"]).stdout;
            if log.contains(&format!("/etc/app/extra.ini: {text}")) { Ok(()) } else { Err(log) }
        })
        .await;
    };
    prints("colour=blue").await;
    kubectl.run(&["wait", "--for=condition=Ready", "pod/beside", "--timeout=60s"]).ok();
    let address = kubectl.pod_field("beside", ".status.podIP") + ":8080";
    let file = "-file/etc/app/extra.ini";
    assert_eq!(
        send_request(&namespace, &address, &format!("/read{file}")).await,
        (200, "colour=blue".into())
    );
    assert_eq!(send_request(&namespace, &address, &format!("/write{file}")).await.0, 404, "it is read-only");
    assert_eq!(send_request(&namespace, &address, "/write-file/etc/app/other").await.0, 200);

    kubectl.apply(&config("green"));
    prints("colour=green").await;
    assert_eq!(
        send_request(&namespace, &address, &format!("/read{file}")).await,
        (200, "colour=blue".into())
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_that_opens_many_files_is_stopped_and_a_node_short_of_descriptors_says_so() {
    // A worker is not dumpable, so only root can list its descriptors.
    naru_test_needs::root();
    let cluster = Cluster::start();
    cluster.import(&guest("service02"), "service:v1");
    let kubectl = cluster.kubectl();
    kubectl.apply(
        "\
apiVersion: v1
kind: Pod
metadata: {name: hoarder}
spec:
  containers: [{name: web, image: service:v1, volumeMounts: [{name: data, mountPath: /data}]}]
  volumes: [{name: data, emptyDir: {}}]
",
    );
    kubectl.run(&["wait", "--for=condition=Ready", "pod/hoarder", "--timeout=60s"]).ok();
    let address = kubectl.pod_field("hoarder", ".status.podIP") + ":8080";
    let (status, response) = send_request(&cluster, &address, "/files").await;
    let open: u32 = response.split_once(' ').unwrap().0.parse().unwrap();
    assert!(status == 200 && open <= 1024 && response.contains("quota"), "{response}");
    assert!(kubectl.run(&["logs", "hoarder"]).ok().contains("as many files and sockets open as it may"));

    let [runtime] = children(cluster.pid())[..] else { panic!("one runtime") };
    let pressure = r#"jsonpath={.items[0].status.conditions[?(@.type=="PIDPressure")].status}"#;
    let says = async |expected: &str| {
        eventually(&format!("PIDPressure is {expected}"), async || {
            match kubectl.run(&["get", "nodes", "-o", pressure]).ok() {
                status if status == expected => Ok(()),
                status => Err(status),
            }
        })
        .await;
    };
    let is_worker = |pid: &u32| {
        fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.contains("worker"))
    };
    for process in [runtime, children(runtime).into_iter().find(is_worker).unwrap()] {
        let used = fs::read_dir(format!("/proc/{process}/fd")).unwrap().count() as u64;
        // Only a process of the same user may change the limit without a capability. It is this test's hard limit.
        let (owner, most) =
            (fs::metadata(format!("/proc/{process}")).unwrap(), getrlimit(Resource::Nofile).maximum.unwrap());
        let set_limit = |limit: u64| {
            let mut prlimit = Command::new("prlimit");
            prlimit.args([format!("--pid={process}"), format!("--nofile={limit}:")]);
            assert!(prlimit.uid(owner.uid()).gid(owner.gid()).status().unwrap().success());
        };
        set_limit(used + 2);
        says("True").await;
        set_limit(most);
        says("False").await;
    }
}
