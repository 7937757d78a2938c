//! Hosts on which Linux containers cannot run.

use std::{
    fs,
    os::unix::process::CommandExt as _,
    process::{Child, Command},
};

use naru_tests::{
    ANY_DISK, Cluster, Options, checkout, eventually,
    linux::{LinuxCluster, leave_network, own_mounts, run},
    naru_binary, signal,
};
use nix::mount::MsFlags;
use rustix::process::Signal;
use serde_json::json;

use crate::{create_pod, own_mounts_for_crun, ready};

/// The runtime's directory for Linux containers.
const DIR: &str = "nodes/naru/runtime/linux";

#[tokio::test]
async fn the_reason_is_reported_and_wasm_runs_until_linux_containers_can_run_too() {
    own_mounts_for_crun();
    let mut linux = LinuxCluster::start_with(&["--oci-runtime", "crun"], put_on_overlay).await;
    let cluster = &mut linux.cluster;
    cluster.import_samples(&["hello"]);
    create_pod(&cluster.kubectl(), "linux", &json!({}), &json!({}));
    cluster.kubectl().run(&["run", "wasm", "--image=hello:v1"]).ok();
    is_reported(cluster, "cannot mount an overlay file system").await;
    ready(&cluster.kubectl(), "wasm");

    cluster.stop(); // Stopping unmounts the overlay, too.
    remount_cgroups("ro");
    cluster.up();
    is_reported(cluster, "Read-only file system").await;

    cluster.stop();
    remount_cgroups("rw");
    cluster.up();
    ready(&cluster.kubectl(), "linux");
    assert_eq!(output(cluster).lines().count(), 1, "{}", output(cluster));
    let crun_entries = fs::read_dir(cluster.data_dir().join(DIR).join("containers/oci/crun"));
    assert!(crun_entries.expect("crun was called").next().is_some(), "crun has no container");
}

#[tokio::test]
async fn without_root_the_reason_is_reported_and_wasm_runs() {
    const NOBODY: u32 = 65_534;
    leave_network();
    own_mounts(MsFlags::MS_PRIVATE);
    let cluster = Cluster::prepare(Options::default());
    let dir = cluster.temp_dir().display().to_string();
    // The binary may be in a directory that only root can enter.
    let program = format!("{dir}/naru");
    run("touch", &[&program]);
    run("chown", &["-R", &NOBODY.to_string(), &dir]);
    run("mount", &["--bind", &naru_binary().to_string_lossy(), &program]);
    let mut up = Command::new(&program);
    up.args(["up", "--listen", "127.0.0.1:0", "--data-dir"]).arg(cluster.data_dir()).args(ANY_DISK);
    up.uid(NOBODY).gid(NOBODY).current_dir(&dir).env("HOME", &dir);
    let up =
        Up(up.stdout(fs::File::create(format!("{dir}/out")).expect("a file")).spawn().expect("naru starts"));
    eventually("naru is ready", async || {
        output(&cluster).starts_with("naru is ready").then_some(()).ok_or("not yet")
    })
    .await;

    run(&checkout("samples/build-linux.sh").to_string_lossy(), &[&dir, "busybox"]);
    cluster.import(&cluster.temp_dir().join("busybox.tar"), "busybox:v1");
    cluster.import_samples(&["hello"]);
    create_pod(&cluster.kubectl(), "linux", &json!({}), &json!({"image": "busybox:v1"}));
    cluster.kubectl().run(&["run", "wasm", "--image=hello:v1"]).ok();
    is_reported(&cluster, "root").await;
    ready(&cluster.kubectl(), "wasm");
    drop(up);
    run("umount", &["--lazy", &program]);
}

/// A `naru up` that is stopped when dropped.
struct Up(Child);

impl Drop for Up {
    fn drop(&mut self) {
        signal(self.0.id(), Signal::TERM);
        let _ = self.0.wait();
    }
}

/// Puts the data on overlayfs, as when Naru runs in a container. An overlay file system cannot keep its changes on
/// another one.
fn put_on_overlay(cluster: &Cluster) {
    let [lower, upper, work] = ["lower", "upper", "work"].map(|name| cluster.temp_dir().join(name));
    let target = cluster.data_dir().join(DIR);
    for dir in [&lower, &upper, &work, &target] {
        fs::create_dir_all(dir).expect("a directory");
    }
    let options =
        format!("lowerdir={},upperdir={},workdir={}", lower.display(), upper.display(), work.display());
    run("mount", &["-t", "overlay", "-o", &options, "overlay", &target.to_string_lossy()]);
}

/// Remounts the cgroups, in this test's mount namespace only.
fn remount_cgroups(access: &str) {
    for point in run("findmnt", &["--list", "--noheadings", "-t", "cgroup,cgroup2", "-o", "TARGET"]).lines() {
        run("mount", &["-o", &format!("remount,bind,{access}"), point]);
    }
}

fn output(cluster: &Cluster) -> String {
    fs::read_to_string(cluster.temp_dir().join("out")).expect("the output of naru up")
}

/// Waits until the reason appears in the output of `naru up`, and in a condition and an event of the pod `linux`.
async fn is_reported(cluster: &Cluster, reason: &str) {
    eventually("naru up says why", async || {
        let output = output(cluster);
        let line =
            output.lines().nth(1).and_then(|line| line.strip_prefix("Linux containers cannot run here: "));
        if line.is_some_and(|line| line.contains(reason)) { Ok(()) } else { Err(output) }
    })
    .await;
    let kubectl = cluster.kubectl();
    let condition = ".status.conditions[?(@.reason=='LinuxContainersUnavailable')].message";
    eventually("a condition says why", async || {
        let message = kubectl.pod_field("linux", condition);
        if message.contains(reason) { Ok(()) } else { Err(message) }
    })
    .await;
    kubectl.eventually_event("linux", reason).await;
}
