//! One pod spec has one meaning: each row runs with a Linux container and with a WebAssembly one, and some with a Spin
//! application too. The outcome is the same, or an event tells of the difference.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    process::Command,
};

use naru_tests::{
    Kubectl, Namespace,
    applications::{SpinApp, guest_bytes},
    eventually,
    linux::image,
    sample,
};
use serde_json::{Value, json};

use crate::with;

const CONTAINERS: &[&str] = &["linux", "wasm"];
const ALL: &[&str] = &["linux", "wasm", "spin"];

struct Row {
    name: &'static str,
    /// The images that the row runs with.
    images: &'static [&'static str],
    /// Fields of the pod's spec.
    spec: Value,
    container: Value,
    outcome: Outcome,
    /// An image whose outcome may differ, and the reason of the event that it then has.
    reported: Option<(&'static str, &'static str)>,
}

enum Outcome {
    /// The container succeeds, and has logged this line.
    Logs(&'static str),
    /// The container exits with this code and reason.
    Exits(&'static str),
    /// The pod serves HTTP on this port, and not on the default one.
    Serves(u16),
}

impl Row {
    fn new(name: &'static str, container: Value, outcome: Outcome) -> Self {
        Self { name, images: CONTAINERS, spec: json!({}), container, outcome, reported: None }
    }

    fn pod(&self, kind: &str) -> Value {
        let container = with(json!({"name": "main", "image": image(kind)}), self.container.clone());
        let spec = json!({
            "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 0,
            "containers": [container],
            "volumes": [{"name": "settings", "configMap": {"name": "settings"}}],
        });
        let metadata = json!({"name": format!("{}-{kind}", self.name)});
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": with(spec, self.spec.clone())})
    }
}

fn rows() -> Vec<Row> {
    use Outcome::{Exits, Logs, Serves};
    let mounts = json!([{"name": "settings", "mountPath": "/settings"}]);
    let env = |name: &str, value: &str| json!([{"name": name, "value": value}]);
    let under_class =
        |class: &str, row: Row| Row { images: &["wasm"], spec: json!({"runtimeClassName": class}), ..row };
    vec![
        // Command and arguments. The image has `CMD ["/opt/bin/server", "default"]`.
        Row::new("cmd", json!({}), Logs("server default")),
        Row::new(
            "command",
            json!({"command": ["/opt/bin/migrate", "up"], "args": ["3"]}),
            Logs("migrate up 3"),
        ),
        Row::new("args", json!({"args": ["/opt/bin/migrate", "up"]}), Logs("migrate up")),
        Row::new("path-and-link", json!({"command": ["current", "up"]}), Logs("migrate up")),
        Row::new("missing", json!({"command": ["/bin/missing"]}), Exits("128 StartError")),
        Row::new("function", json!({"command": ["/opt/bin/server#other"]}), Exits("128 StartError")),
        // Environment.
        Row::new("image-env", json!({"command": ["show"]}), Logs("COLOUR=red")),
        Row::new("env", json!({"command": ["show"], "env": env("COLOUR", "blue")}), Logs("COLOUR=blue")),
        Row::new(
            "own-path",
            json!({"command": ["server"], "env": env("PATH", "/bin")}),
            Exits("128 StartError"),
        ),
        // Working directory.
        Row::new(
            "relative",
            json!({"command": ["./migrate", "up"], "workingDir": "/opt/bin"}),
            Logs("migrate up"),
        ),
        Row {
            reported: Some(("wasm", "WorkingDirIgnored")),
            ..Row::new(
                "working-dir",
                json!({"command": ["show", "size"], "workingDir": "/settings", "volumeMounts": mounts}),
                Logs("size: large"),
            )
        },
        // Mounts.
        Row {
            images: ALL,
            reported: Some(("spin", "VolumeNotVisible")),
            ..Row::new(
                "mount",
                json!({"command": ["show", "/settings/size"], "volumeMounts": mounts}),
                Logs("/settings/size: large"),
            )
        },
        // Ports.
        Row {
            images: ALL,
            ..Row::new("port", json!({"command": ["web"], "ports": [{"containerPort": 8123}]}), Serves(8123))
        },
        // Exit codes.
        Row::new("exit-3", json!({"command": ["worker", "exit", "3"]}), Exits("3 Error")),
        Row::new("exit-200", json!({"command": ["worker", "exit", "200"]}), Exits("200 Error")),
        Row::new("exit-256", json!({"command": ["worker", "exit", "256"]}), Exits("0 Completed")),
        // The classes of other runtimes.
        under_class("wamr", Row::new("wamr", json!({}), Logs("server default"))),
        under_class("wasmtime-spin", Row::new("shim", json!({"command": ["web"]}), Serves(80))),
        under_class(
            "spin",
            Row::new(
                "shim-address",
                json!({"command": ["web"], "env": env("SPIN_HTTP_LISTEN_ADDR", "0.0.0.0:3000")}),
                Serves(3000),
            ),
        ),
    ]
}

#[tokio::test]
async fn a_pod_spec_means_the_same_for_every_kind_of_container() {
    let namespace = Namespace::create_with_linux();
    let kubectl = namespace.kubectl();
    push_images(&namespace).await;
    kubectl.run(&["create", "configmap", "settings", "--from-literal=size=large"]).ok();
    let rows = rows();
    let pods: Vec<_> = rows.iter().flat_map(|row| row.images.iter().map(move |kind| row.pod(kind))).collect();
    kubectl.apply(&json!({"apiVersion": "v1", "kind": "List", "items": pods}).to_string());

    for row in &rows {
        for kind in row.images {
            let pod = format!("{}-{kind}", row.name);
            eventually(&format!("{pod} has its outcome"), async || {
                let events = kubectl.events(&pod);
                if row.reported.is_some_and(|(image, reason)| image == *kind && events.contains(reason)) {
                    return Ok(());
                }
                row.outcome.check(&kubectl, &pod).map_err(|found| format!("{found}\n{events}"))
            })
            .await;
        }
    }
}

impl Outcome {
    /// Fails with the state that was found instead.
    fn check(&self, kubectl: &Kubectl, pod: &str) -> Result<(), String> {
        let terminated = |field: &str| {
            kubectl.pod_field(pod, &format!(".status.containerStatuses[0].state.terminated.{field}"))
        };
        let exit = format!("{} {}", terminated("exitCode"), terminated("reason"));
        match *self {
            Self::Exits(expected) if exit == expected => Ok(()),
            Self::Logs(expected) if exit == "0 Completed" => {
                let log = kubectl.run(&["logs", pod]).ok();
                if log.lines().any(|line| line == expected) { Ok(()) } else { Err(log) }
            }
            Self::Exits(_) | Self::Logs(_) => Err(format!("exit: {exit} {}", terminated("message"))),
            Self::Serves(port) => {
                let address = kubectl.pod_field(pod, ".status.podIP");
                let responds = |port: u16| {
                    let curl = Command::new("curl")
                        .args(["-s", "--max-time", "30", &format!("http://{address}:{port}/")])
                        .output();
                    curl.expect("curl is installed").stdout.starts_with(b"Hello")
                };
                match [port, 8080].map(responds) {
                    [true, false] => Ok(()),
                    found => {
                        Err(format!("responses of {address} on {port} and 8080: {found:?}; exit: {exit}"))
                    }
                }
            }
        }
    }
}

/// Pushes `linux` and `wasm`, which have equivalent programs at the same paths, and `spin`.
async fn push_images(namespace: &Namespace) {
    let sample = |name: &str| fs::read(sample(name)).expect("a sample");
    let programs = [
        ("server", "echo server $*", says("server")),
        ("migrate", "echo migrate $*", says("migrate")),
        ("show", r#"env; for path; do echo "$path: $(cat $path)"; done"#, guest_bytes("command02")),
        ("worker", "exit $(($2 % 256))", sample("worker")),
        (
            "web",
            "mkdir /site; echo Hello > /site/index.html; exec httpd -f -p 8123 -h /site",
            sample("hello"),
        ),
    ];
    let busybox = image("busybox");
    for (kind, base, args) in
        [("linux", busybox.as_str(), &[][..]), ("wasm", "scratch", &["--platform=wasi/wasm"][..])]
    {
        let dir = namespace.build_context().join(kind);
        fs::create_dir(&dir).expect("a directory");
        for (name, script, module) in &programs {
            let script = format!("#!/bin/sh\n{script}\n").into_bytes();
            fs::write(dir.join(name), if kind == "linux" { &script } else { module }).expect("a file");
            fs::set_permissions(dir.join(name), fs::Permissions::from_mode(0o755)).expect("it is ours");
        }
        symlink("migrate", dir.join("current")).expect("a link");
        let steps = format!(
            "FROM {base}\nCOPY {kind} /opt/bin\nENV PATH=/opt/bin:/bin COLOUR=red\nCMD [\"/opt/bin/server\", \"default\"]"
        );
        namespace.build(kind, &steps, args);
        namespace.push_built(kind, &[]);
    }
    let application =
        SpinApp::new("spin").component_of("web", &sample("hello"), json!({})).route("/...", "web");
    application.image().push(&image("spin")).await;
}

/// A module that prints a line with `label` and its arguments, without the program's name.
fn says(label: &str) -> Vec<u8> {
    let text = format!(
        r#"(module
            (import "wasi_snapshot_preview1" "args_sizes_get" (func $sizes (param i32 i32) (result i32)))
            (import "wasi_snapshot_preview1" "args_get" (func $args (param i32 i32) (result i32)))
            (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
            (memory (export "memory") 1)
            (data (i32.const 100) "{label} ")
            (func $print (param $from i32) (param $to i32)
                (i32.store (i32.const 0) (local.get $from))
                (i32.store (i32.const 4) (i32.sub (local.get $to) (local.get $from)))
                (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8))))
            (func (export "_start") (local $at i32) (local $end i32)
                (drop (call $sizes (i32.const 16) (i32.const 20)))
                (drop (call $args (i32.const 1024) (i32.const 2048)))
                (local.set $at (i32.const 2048))
                (local.set $end (i32.add (local.get $at) (i32.load (i32.const 20))))
                ;; The zero after each argument becomes a space, and the last one a line feed.
                (loop $next
                    (if (i32.eqz (i32.load8_u (local.get $at))) (then (i32.store8 (local.get $at) (i32.const 32))))
                    (br_if $next (i32.lt_u (local.tee $at (i32.add (local.get $at) (i32.const 1))) (local.get $end))))
                (i32.store8 (i32.sub (local.get $end) (i32.const 1)) (i32.const 10))
                (call $print (i32.const 100) (i32.const {label_end}))
                (call $print (i32.load (i32.const 1028)) (local.get $end))))"#,
        label_end = 101 + label.len(),
    );
    wat::parse_str(text).expect("a valid module")
}
