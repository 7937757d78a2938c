//! The same pods with each OCI runtime.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    process::{Command, Stdio},
};

use naru_tests::{
    Kubectl, Options,
    bench::children,
    eventually,
    linux::{LinuxCluster, get, image, leaves_nothing},
    signal, tool,
};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::{create_pod, in_pod, own_mounts_for_crun, ready};

#[tokio::test]
async fn runc_runs_pods_by_default() {
    Runtime { linux: LinuxCluster::start().await, name: "runc", class: None }.runs_pods().await;
}

#[tokio::test]
async fn crun_runs_the_pods_of_its_class() {
    own_mounts_for_crun();
    Runtime::by_class("crun", Options::default()).await.runs_pods().await;
}

#[tokio::test]
async fn runsc_runs_the_pods_of_its_class() {
    naru_tests::needs_tools(&["gvisor/runsc"]);
    let path = format!("{}:{}", tool("gvisor").display(), std::env::var("PATH").expect("it is set"));
    let options = Options { env: vec![("PATH", path.leak())], ..Options::default() };
    let runtime = Runtime::by_class("runsc", options).await;
    runtime.start("sandboxed", json!({}), &json!({}));
    assert!(in_pod(&runtime.kubectl(), "sandboxed", "dmesg").contains("gVisor"));
    runtime.runs_pods().await;
}

#[tokio::test]
async fn youki_runs_pods_where_the_node_is_set_up_for_it_in_soak() {
    naru_tests::needs_tools(&["youki/bin/youki"]);
    let program = tool("youki/bin/youki");
    let linux = LinuxCluster::start_with(&["--oci-runtime", &program.to_string_lossy()], |_| ()).await;
    Runtime { linux, name: "youki", class: None }.runs_pods().await;
}

/// A cluster whose pods get the OCI runtime `name`.
struct Runtime {
    linux: LinuxCluster,
    name: &'static str,
    /// The RuntimeClass that pods need to get this OCI runtime.
    class: Option<&'static str>,
}

impl Runtime {
    async fn by_class(name: &'static str, options: Options) -> Self {
        let linux = LinuxCluster::start_as(options, |_| ()).await;
        let class = json!({"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": name}, "handler": name});
        linux.cluster.kubectl().apply(&class.to_string());
        Self { linux, name, class: Some(name) }
    }

    fn kubectl(&self) -> Kubectl {
        self.linux.cluster.kubectl()
    }

    fn create(&self, pod: &str, mut spec: Value, main: &Value) {
        spec["runtimeClassName"] = self.class.into();
        create_pod(&self.kubectl(), pod, &spec, main);
    }

    fn start(&self, pod: &str, spec: Value, main: &Value) {
        self.create(pod, spec, main);
        ready(&self.kubectl(), pod);
    }

    async fn runs_pods(self) {
        self.a_mixed_pod_shares_localhost_and_volumes_also_after_a_restart().await;
        self.commands_have_streams_and_stop_with_their_probe().await;
        self.terminals_have_the_size_of_the_users();
        self.security_contexts_act().await;
        self.limits_hold_and_change().await;
        self.exits_are_reported().await;
        self.containers_exit_with_their_monitor().await;
        let kubectl = self.kubectl();
        kubectl.run(&["delete", "pods", "--all"]).ok();
        leaves_nothing(&kubectl, self.linux.cluster.temp_dir()).await;
    }

    async fn a_mixed_pod_shares_localhost_and_volumes_also_after_a_restart(&self) {
        let kubectl = self.kubectl();
        self.linux.cluster.import_samples(&["guest-front"]);
        let mounts = json!([{"name": "data", "mountPath": "/data"}]);
        let shell = |name: &str, script: &str| json!({"name": name, "image": image("busybox"), "command": ["sh", "-c", script], "volumeMounts": mounts});
        let spec = json!({
            "initContainers": [shell("prepare", "echo made by Linux > /data/index.html")],
            "containers": [
                shell("main", "until rm /data/stop 2> /dev/null; do sleep 0.2; done"),
                shell("back", "exec httpd -f -p 127.0.0.1:8090 -h /data"),
                {"name": "front", "image": "guest-front:v1", "env": [{"name": "BACK_URL", "value": "localhost:8090"}]},
                {"name": "web", "image": image("nginx")},
            ],
            "volumes": [{"name": "data", "emptyDir": {}}],
        });
        self.start("mixed", spec, &json!({}));
        let main = ".status.containerStatuses[?(@.name=='main')]";
        let id = kubectl.pod_field("mixed", &format!("{main}.containerID")).replace("naru://", "");
        let notes =
            self.linux.cluster.data_dir().join("nodes/naru/runtime/linux/containers/oci").join(self.name);
        let mut notes = std::fs::read_dir(notes).expect("the OCI runtime has a directory").flatten();
        assert!(notes.any(|note| note.file_name().to_string_lossy().starts_with(&id)));

        kubectl.run(&["label", "pod", "mixed", "app=mixed"]).ok();
        kubectl.run(&["expose", "pod", "mixed", "--port=80"]).ok();
        kubectl.run(&["exec", "mixed", "-c", "back", "--", "touch", "/data/stop"]).ok();
        kubectl.eventually_field("mixed", &format!("{main}.restartCount"), "1").await;
        for (url, text) in [("127.0.0.1:8080", "made by Linux"), ("mixed.default", "Welcome to nginx!")] {
            eventually(&format!("{url} responds"), async || {
                let response = kubectl.run(&["exec", "mixed", "-c", "main", "--", "wget", "-qO-", url]);
                if response.stdout.contains(text) { Ok(()) } else { Err(response.stderr) }
            })
            .await;
        }
        assert!(
            get(&format!("http://{}/", kubectl.field("service/mixed", ".spec.clusterIP"))).contains("nginx")
        );
        assert_eq!(in_pod(&kubectl, "mixed", "hostname"), "mixed\n");
        eventually("the log has the request", async || {
            let log = kubectl.run(&["logs", "mixed", "-c", "web"]).ok();
            if log.contains("GET / HTTP/1.1") { Ok(()) } else { Err(log) }
        })
        .await;
    }

    async fn commands_have_streams_and_stop_with_their_probe(&self) {
        let kubectl = self.kubectl();
        let script = "echo >> /tmp/probes; test -e /tmp/well || exec sleep 777";
        let probe =
            json!({"exec": {"command": ["sh", "-c", script]}, "periodSeconds": 1, "timeoutSeconds": 2});
        self.create(
            "probed",
            json!({}),
            &json!({"readinessProbe": probe, "env": [{"name": "WORD", "value": "own"}]}),
        );
        kubectl.eventually_event("probed", "timed out").await;
        in_pod(&kubectl, "probed", "touch /tmp/well");
        ready(&kubectl, "probed");
        eventually("the probes that took too long are gone", async || {
            let processes = in_pod(&kubectl, "probed", "ps");
            if processes.contains("sleep 777") { Err(processes) } else { Ok(()) }
        })
        .await;
        let response = kubectl
            .run_with(&["exec", "-i", "probed", "--", "sh", "-c", "cat; echo $WORD >&2; exit 7"], "in\n");
        assert_eq!((&*response.stdout, response.code), ("in\n", 7), "{response:?}");
        assert!(response.stderr.starts_with("own\n"), "{response:?}");
        assert!(kubectl.run(&["exec", "probed", "--", "mistyped"]).refused().contains("mistyped"));
    }

    fn terminals_have_the_size_of_the_users(&self) {
        self.start("shell", json!({}), &json!({"command": ["sh"], "stdin": true, "tty": true}));
        let plain = self.kubectl().command(&[]);
        // crun 1.8 and youki ignore `consoleSize` of an exec, so their programs get theirs only after their start.
        let at_start = (!matches!(self.name, "crun" | "youki"))
            .then_some("exec -it shell -- sh -c 'echo size $(stty size)'");
        for verb in at_start.into_iter().chain(["exec -it shell -- sh", "attach -it shell"]) {
            // `script` gives kubectl a terminal.
            let line = format!("stty rows 33 cols 77; {} {verb}", plain.get_program().display());
            let mut command = Command::new("timeout");
            command.args(["60", "script", "-qec", &line, "/dev/null"]);
            command.envs(plain.get_envs().filter_map(|(name, value)| Some((name, value?))));
            let mut child =
                command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it is installed");
            // The terminal size is sent on a separate stream.
            let typed =
                b"until [ \"$(stty size)\" = '33 77' ]; do sleep 0.1; done; echo size $(stty size); exit\n";
            child.stdin.as_mut().expect("it is piped").write_all(typed).expect("it reads");
            let output = BufReader::new(child.stdout.take().expect("it is piped"));
            let lines: Vec<_> = output.lines().map_while(Result::ok).collect();
            child.wait().expect("it ends");
            assert!(lines.iter().any(|line| line.contains("size 33 77")), "{verb}: {lines:#?}");
        }
    }

    async fn security_contexts_act(&self) {
        let (kubectl, dir) = (self.kubectl(), self.linux.cluster.kubelet_dir().join("seccomp"));
        let refused = json!({"names": ["symlink", "symlinkat"], "action": "SCMP_ACT_ERRNO"});
        let profile = json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [refused]});
        std::fs::create_dir(&dir).expect("a directory");
        std::fs::write(dir.join("no-links.json"), profile.to_string()).expect("a profile");
        let script = "exec 2>&1; id; grep CapEff /proc/self/status; touch /data/file; ln -sf file /data/link; echo done";
        let check = async |pod: &str, profile: Value, links: &str| {
            let spec = json!({
                "securityContext": {"runAsUser": 1000, "runAsGroup": 2000, "fsGroup": 3000, "seccompProfile": profile},
                "volumes": [{"name": "data", "emptyDir": {}}],
            });
            let main = json!({
                "command": ["sh", "-c", format!("{script}; sleep 1000")],
                "securityContext": {"allowPrivilegeEscalation": false},
                "volumeMounts": [{"name": "data", "mountPath": "/data"}],
            });
            self.start(pod, spec, &main);
            let expected =
                format!("uid=1000 gid=2000 groups=2000,3000\nCapEff:\t0000000000000000\n{links}done\n");
            eventually(&format!("{pod} says {expected:?}"), async || {
                let log = kubectl.run(&["logs", pod]).ok();
                if log == expected { Ok(()) } else { Err(log) }
            })
            .await;
            // The other two OCI runtimes apply no seccomp profile to exec processes.
            let is_filtered = matches!(self.name, "runc" | "crun");
            let expected = if is_filtered { expected } else { expected.replace(links, "") };
            assert_eq!(in_pod(&kubectl, pod, script), expected);
        };
        check("usual", json!({"type": "RuntimeDefault"}), "").await;
        let own = json!({"type": "Localhost", "localhostProfile": "no-links.json"});
        check("filtered", own, "ln: /data/link: Operation not permitted\n").await;

        // Redis starts threads with a system call that the default profile rejects.
        let usual = json!({"securityContext": {"seccompProfile": {"type": "RuntimeDefault"}}});
        let probe =
            json!({"exec": {"command": ["redis-cli", "ping"]}, "periodSeconds": 1, "timeoutSeconds": 30});
        self.start(
            "threads",
            usual,
            &json!({"image": image("redis"), "command": null, "readinessProbe": probe}),
        );

        self.start(
            "read-only",
            json!({}),
            &json!({"securityContext": {"readOnlyRootFilesystem": true}, "workingDir": "/not/there"}),
        );
        assert_eq!(
            in_pod(&kubectl, "read-only", "pwd; ! touch /file 2>&1"),
            "/not/there\ntouch: /file: Read-only file system\n"
        );
    }

    async fn limits_hold_and_change(&self) {
        const GREEDY: &str = "dd if=/dev/zero of=/dev/null bs=200M count=1";
        let kubectl = self.kubectl();
        let limited = |memory: &str| json!({"limits": {"memory": memory}});
        let main = json!({"command": ["sh", "-c", GREEDY], "resources": limited("100Mi")});
        self.create("greedy", json!({"restartPolicy": "Never"}), &main);
        kubectl
            .eventually_field("greedy", ".status.containerStatuses[0].state.terminated.reason", "OOMKilled")
            .await;

        self.start("resized", json!({}), &json!({"resources": limited("100Mi")}));
        let patch = json!({"spec": {"containers": [{"name": "main", "resources": limited("400Mi")}]}});
        kubectl.run(&["patch", "pod", "resized", "--subresource=resize", "-p", &patch.to_string()]).ok();
        kubectl.eventually_event("resized", "ResizeCompleted").await;
        in_pod(&kubectl, "resized", GREEDY);
        assert_eq!(kubectl.pod_field("resized", ".status.containerStatuses[0].restartCount"), "0");
    }

    async fn exits_are_reported(&self) {
        let kubectl = self.kubectl();
        let terminated = |name: &str| format!(".status.containerStatuses[0].state.terminated.{name}");
        let script = "trap 'echo bye > /dev/termination-log; exit 3' TERM; echo waiting; sleep 1000 & wait";
        let spec = json!({"restartPolicy": "Never", "terminationGracePeriodSeconds": 30});
        self.start("asked", spec, &json!({"command": ["sh", "-c", script]}));
        eventually("it has its trap", async || {
            let log = kubectl.run(&["logs", "asked"]).ok();
            if log == "waiting\n" { Ok(()) } else { Err(log) }
        })
        .await;
        kubectl.run(&["patch", "pod", "asked", "-p", r#"{"spec":{"activeDeadlineSeconds":1}}"#]).ok();
        kubectl.eventually_field("asked", &terminated("exitCode"), "3").await;
        assert_eq!(kubectl.pod_field("asked", &terminated("message")), "bye\n");

        self.create("mistyped", json!({"restartPolicy": "Never"}), &json!({"command": ["no-such-program"]}));
        kubectl.eventually_field("mistyped", &terminated("exitCode"), "128").await;
        let message = kubectl.pod_field("mistyped", &terminated("message"));
        assert!(message.contains("no-such-program"), "{message}");
    }

    /// Only the OCI runtime's `state` tells whether a container that lost its monitor still runs or has exited.
    async fn containers_exit_with_their_monitor(&self) {
        let kubectl = self.kubectl();
        let start = |pod: &str| {
            self.start(pod, json!({"restartPolicy": "Never"}), &json!({}));
            let id =
                kubectl.pod_field(pod, ".status.containerStatuses[0].containerID").replace("naru://", "");
            let all = self.linux.cluster.data_dir().join("nodes/naru/runtime/linux/containers/containers");
            let monitor = std::fs::read_to_string(all.join(id).join("lock")).expect("it has a monitor");
            monitor.parse::<u32>().expect("a process id")
        };
        let ends_with = async |pod: &str, code: &str, reason: &str, message: &str| {
            let terminated = |name: &str| format!(".status.containerStatuses[0].state.terminated.{name}");
            kubectl.eventually_field(pod, &terminated("exitCode"), code).await;
            assert_eq!(kubectl.pod_field(pod, &terminated("reason")), reason);
            let found = kubectl.pod_field(pod, &terminated("message"));
            assert!(found.contains(message), "{found}");
        };
        let have_exited = async |processes: &[u32]| {
            assert!(!processes.is_empty());
            // gVisor takes a zombie for a running sandbox.
            let runs = |pid: &&u32| std::fs::exists(format!("/proc/{pid}")).expect("a path");
            let terminated = async || processes.iter().find(runs).map_or(Ok(()), Err);
            eventually("the container's processes have exited", terminated).await;
        };

        let monitor = start("orphan");
        let processes = children(monitor);
        signal(monitor, Signal::KILL);
        ends_with("orphan", "137", "Error", "container-monitor").await;
        have_exited(&processes).await;

        let monitor = start("unseen");
        let runtime =
            children(self.linux.cluster.pid()).into_iter().find(|pid| children(*pid).contains(&monitor));
        let runtime = runtime.expect("the runtime has started the monitor");
        let processes = children(monitor);
        signal(runtime, Signal::STOP);
        signal(monitor, Signal::STOP);
        processes.iter().chain([&monitor]).for_each(|process| signal(*process, Signal::KILL));
        have_exited(&processes).await;
        signal(runtime, Signal::CONT);
        ends_with("unseen", "255", "Unknown", "exit code is unknown").await;
    }
}
