//! `naru run`: which cluster it uses, and what the program gets.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    process::Stdio,
};

use naru_tests::{
    Cluster, Foreground, Namespace,
    applications::{Guest, assert_matches},
    eventually, guest, naru_command, sample, write_guest,
};

#[test]
fn a_command_gets_variables_volumes_and_standard_input() {
    let namespace = Namespace::create();
    let dir = namespace.temp_dir();
    fs::create_dir(dir.join("files")).unwrap();
    fs::write(dir.join("files/note"), "from the host").unwrap();
    fs::write(dir.join("variables"), "A=1\nB=2\n").unwrap();
    fs::write(dir.join("input"), [0xff; 3000]).unwrap();
    let mut command = naru_command();
    command.arg("run").arg(guest("command02")).args(["--env-file", "variables", "--env", "B=$(A)$$"]);
    command.args([
        "--volume",
        "files:/data:ro",
        "--volume",
        "files:/out",
        "--env",
        "LAST_WORDS_TO=/out/last",
    ]);
    command.args(["--port", "0", "--", "/data/note"]).stdin(fs::File::open(dir.join("input")).unwrap());
    let output = command.current_dir(dir).env("KUBECONFIG", namespace.kubeconfig()).output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    assert_matches(
        &String::from_utf8_lossy(&output.stdout),
        "*A=1\nB=$(A)$$\n*/data/note: from the host\ncannot write /data/new*stdin: 3000 bytes\n*",
    );
    assert_eq!(fs::read_to_string(dir.join("files/last")).unwrap(), "that was all");

    let refusal = namespace.naru(&["run", "localhost:1/absent:v1", "--port", "0"]).refused();
    assert_matches(&refusal, "naru: cannot run absent: *localhost:1*");
}

/// Such a user cannot see whether the node is on this host, so connections go through the API server.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_who_may_only_edit_gets_a_service_on_localhost_until_ctrl_c() {
    let namespace = Namespace::create();
    let kubectl = namespace.kubectl();
    kubectl.run(&["create", "serviceaccount", "ada"]).ok();
    kubectl
        .run(&[
            "create",
            "rolebinding",
            "ada",
            "--clusterrole=edit",
            &format!("--serviceaccount={namespace}:ada"),
        ])
        .ok();
    let token = kubectl.run(&["create", "token", "ada"]).ok();
    let mut config: serde_json::Value =
        serde_yaml::from_slice(&fs::read(namespace.kubeconfig()).unwrap()).unwrap();
    config["users"][0]["user"] = serde_json::json!({ "token": token.trim() });
    let kubeconfig = namespace.temp_dir().join("ada");
    fs::write(&kubeconfig, config.to_string()).unwrap();
    let run = |port: &str| {
        let mut command = naru_command();
        command.arg("run").arg(sample("hello")).args(["--port", port, "--kubeconfig"]).arg(&kubeconfig);
        Foreground::start(&mut command)
    };

    let mut first = run("0");
    let address = first.address().await;
    assert_matches(&Guest::at(&address).call("").await, "Hello from WebAssembly*");
    let port = address.strip_prefix("localhost:").unwrap();
    run(port).prints(&format!("naru: port {port} is in use: choose another")).await;

    assert_eq!(first.stop(), Some(0));
    assert_eq!(first.output(), format!("hello responds on http://{address}\n"));
    eventually("nothing is left", async || {
        let left =
            kubectl.run(&["get", "pods,configmaps", "-l", "app.kubernetes.io/managed-by", "-o", "name"]).ok();
        if left.is_empty() { Ok(()) } else { Err(left) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_component_reaches_the_named_ports_of_the_user_s_localhost_and_has_any_store() {
    let namespace = Namespace::create();
    let (named, other) = (serve_http_and_redis(), serve_http_and_redis());
    let mut command = naru_command();
    command.arg("run").arg(guest("spin5")).args([
        "--port",
        "0",
        "--env",
        &format!("SERVER=localhost:{named}"),
    ]);
    let mut run = Foreground::start(command.env("KUBECONFIG", namespace.kubeconfig()));
    run.prints(&format!("forwarding localhost:{named} to this host")).await;
    let component = Guest::at(&run.address().await);
    component
        .check(&[
            (&format!("repeat | 3 | fetch | http://localhost:{named}/"), "200 from the host"),
            (&format!("redis | open | redis://localhost:{named}"), "ok"),
            ("redis | get | key", "from the host"),
            (&format!("connect | 127.0.0.1:{named}"), "ok"),
            (&format!("fetch | http://localhost:{other}/"), "error: *"),
            (&format!("connect | 127.0.0.1:{other}"), "error: *"),
            ("wasi-kv | in_memory | set | key | 1", "ok"),
            ("wasi-kv | in_memory | get | key", "1"),
            ("wasi-kv | default | get | key", "none"),
            ("wasi-kv | no store | get | key", "error: *NoSuchStore"),
        ])
        .await;
    run.prints(&format!("localhost:{other} is not forwarded")).await;
    assert_eq!(run.stop(), Some(0), "{}", run.output());
}

/// Returns a port of 127.0.0.1 that responds to one HTTP request or Redis `GET key` on each connection, and closes it.
fn serve_http_and_redis() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let response = match lines.find(|line| line.is_empty() || line == "key").as_deref() {
                Some("") => "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\nfrom the host",
                Some(_) => "$13\r\nfrom the host\r\n",
                None => continue,
            };
            stream.write_all(response.as_bytes()).unwrap();
        }
    });
    port
}

#[test]
fn naru_run_starts_a_temporary_cluster_if_none_is_running() {
    let text = r#"(module
        (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
        (memory (export "memory") 1)
        (data (i32.const 0) "\08\00\00\00\03\00\00\00hi\n")
        (func (export "_start")
            (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 16)))
            (call $exit (i32.const 3))))"#;
    let (home, temporary) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let file = write_guest(home.path(), "hi.wasm", &wat::parse_str(text).unwrap());
    // The user's own cluster is stopped, and is kubectl's, too.
    let mut stopped = Cluster::start();
    stopped.stop();
    let kubeconfig = home.path().join(".kube/config");
    for file in [&kubeconfig, &home.path().join(".naru/kubeconfig")] {
        fs::create_dir(file.parent().unwrap()).unwrap();
        fs::copy(stopped.kubeconfig(), file).unwrap();
    }
    let naru = || {
        let mut command = naru_command();
        command.env("HOME", home.path()).env("TMPDIR", temporary.path()).stdin(Stdio::null());
        command.env_remove("KUBECONFIG").env_remove("XDG_CACHE_HOME");
        command
    };
    let check = || {
        let output = naru().arg("run").arg(&file).args(["--port", "0"]).output().unwrap();
        let (stdout, stderr) =
            (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert_eq!((output.status.code(), &*stdout), (Some(3), "hi\n"), "{stderr}");
        assert!(stderr.starts_with("naru: hi exited with code 3") && stderr.lines().count() == 1, "{stderr}");
        let count = |dir: &std::path::Path| fs::read_dir(dir).unwrap().count();
        assert_eq!((count(temporary.path()), count(&home.path().join(".naru"))), (0, 1));
        assert!(count(&home.path().join(".cache/naru/modules")) > 0, "compiled code is kept");
    };
    check();

    // Another distribution's cluster is skipped, running or not. So is a kubeconfig without a context.
    let server = serve_k3s_version(&kubeconfig);
    check();
    server.join().unwrap();
    check();
    // A cluster that is down and unknown may be Naru, so a command that deletes does not go to another one.
    let stderr = String::from_utf8(naru().args(["image", "rm", "hi"]).output().unwrap().stderr).unwrap();
    assert!(stderr.contains(".kube/config does not respond"), "{stderr}");
    // Nor does `naru run` if it is told which one to use.
    let output = naru().arg("run").arg(&file).arg("--kubeconfig").arg(stopped.kubeconfig()).output().unwrap();
    assert_matches(&String::from_utf8_lossy(&output.stderr), "naru: the server * does not respond: *");
    fs::write(kubeconfig, "{apiVersion: v1, kind: Config}").unwrap();
    check();
}

#[test]
fn naru_run_refuses_clusters_of_other_distributions_by_name() {
    let dir = tempfile::tempdir().unwrap();
    let kubeconfig = dir.path().join("config");
    let server = serve_k3s_version(&kubeconfig);
    let output = naru_command()
        .args(["run", "web:v1", "--kubeconfig"])
        .arg(&kubeconfig)
        .env("HOME", dir.path())
        .stdin(Stdio::null())
        .output()
        .unwrap();
    server.join().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1));
    assert!(
        stderr.contains("is not Naru but Kubernetes v1.30.1+k3s1; name that of a Naru cluster"),
        "{stderr}"
    );
}

/// Writes the kubeconfig of a server that responds to one request, with the version of k3s.
fn serve_k3s_version(kubeconfig: &std::path::Path) -> std::thread::JoinHandle<()> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = format!("http://{}", listener.local_addr().unwrap());
    let text = format!(
        "{{apiVersion: v1, kind: Config, current-context: a, clusters: [{{name: a, cluster: {{server: '{server}'}}}}], \
         contexts: [{{name: a, context: {{cluster: a, user: a}}}}], users: [{{name: a, user: {{}}}}]}}"
    );
    std::fs::write(kubeconfig, text).unwrap();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let head = BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        assert!(head.count() > 0);
        let fields = ["buildDate", "compiler", "gitCommit", "gitTreeState", "goVersion", "platform"];
        let fields = format!(r#""{}":"","#, fields.join(r#"":"",""#));
        let body = format!(r#"{{{fields}"major":"1","minor":"30","gitVersion":"v1.30.1+k3s1"}}"#);
        let length = body.len();
        let response = "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nconnection: close";
        write!(stream, "{response}\r\ncontent-length: {length}\r\n\r\n{body}").unwrap();
    })
}
