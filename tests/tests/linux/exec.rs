//! `naru exec`.

use std::process::Command;

use naru_tests::{
    DEADLINE, eventually, finish,
    linux::{LinuxCluster, image},
    naru_binary,
};

#[tokio::test]
async fn a_command_wakes_the_application_and_has_the_users_streams() {
    let linux = LinuxCluster::start().await;
    let (cluster, kubectl) = (&linux.cluster, linux.cluster.kubectl());
    let shell = |script: &str| {
        let mut command = Command::new("timeout");
        command.args([&DEADLINE.as_secs().to_string(), "sh", "-c", script]).env("NARU", naru_binary());
        finish(command.env("KUBECONFIG", cluster.kubeconfig()).env("HOME", cluster.temp_dir()))
    };
    let (busybox, server) = (image("busybox"), "trap exit TERM; httpd -f -p 8080 & wait");
    cluster
        .naru(&[
            "deploy",
            &busybox,
            "--app=web",
            "--idle-timeout=1s",
            "--secret=WORD=hush",
            "--",
            "sh",
            "-c",
            server,
        ])
        .ok();
    eventually("it sleeps", async || {
        let pods = kubectl.run(&["get", "pods", "-o=name"]).ok();
        if pods.is_empty() { Ok(()) } else { Err(pods) }
    })
    .await;

    let output = shell("echo in | $NARU exec --app web -- sh -c 'cat; echo $WORD >&2; exit 7'");
    assert_eq!((output.code, output.stdout.as_str()), (7, "in\n"), "{output:?}");
    assert!(output.stderr.ends_with("hush\n"), "{output:?}");
    assert_eq!(shell("head -c 8000000 /dev/zero | $NARU exec --app web -- cat | wc -c").ok(), "8000000\n");
    let terminal = shell(r#"script -qec '$NARU exec --app web -- sh -c "test -t 0 && exit 9"' /dev/null"#);
    assert_eq!(terminal.code, 9, "{terminal:?}");
    assert_ne!(shell("$NARU exec --app web -- missing").code, 0);
}
