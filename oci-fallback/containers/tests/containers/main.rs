//! Real containers, run by the OCI runtimes of this host.

mod adoption;
mod world;

use std::{fs, os::unix::fs::PermissionsExt, process::Command, time::Duration};

use naru_linux_containers::{
    ContainerState, Error, ExecSpec, Mount, Namespace, NamespacesSpec, Resources, RootFs, Seccomp, Stdin,
    TerminalSize, User,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_util::sync::CancellationToken;
use world::{World, eventually, processes_with};

/// An output limit in bytes that is enough for all of these tests.
const LIMIT: usize = 1 << 16;

#[tokio::test]
async fn a_container_exits_with_its_code_and_its_log() {
    let world = World::open().await;
    let container = world
        .containers
        .create(world.script("one", "echo out; echo err >&2; printf half; exit 7"))
        .await
        .unwrap();
    assert_eq!(container.status().await.unwrap().state, ContainerState::Created);
    container.start().await.unwrap();
    let exit = container.wait().await.unwrap();
    assert_eq!((exit.code, exit.signal, exit.is_oom_killed, exit.is_lost), (7, None, false, false));
    assert_eq!(container.status().await.unwrap().state, ContainerState::Exited(exit));
    assert_eq!(container.wait().await.unwrap(), exit);
    let log = world.log("one");
    for line in ["stdout F out\n", "stderr F err\n", "stdout P half\n"] {
        assert!(log.contains(line), "{log}");
    }
    assert!(matches!(container.signal("TERM").await, Err(Error::NotRunning(_))));
    container.remove().await.unwrap();
    container.remove().await.unwrap();
    assert!(matches!(container.status().await, Err(Error::NotFound(_))));
    world.close().await;
}

#[tokio::test]
async fn what_cannot_run_is_reported_and_leaves_nothing() {
    let world = World::open().await;
    let mut missing = world.script("a", "");
    missing.args = vec!["/bin/missing".into()];
    let error = world.containers.create(missing).await.unwrap_err().to_string();
    assert!(error.contains("/bin/missing") && error.contains("no such file"), "{error}");
    let mut stranger = world.script("a", "true");
    stranger.user.name = "nobody".into();
    let error = world.containers.create(stranger).await.unwrap_err().to_string();
    assert_eq!(error, "the image has no user \"nobody\" in /etc/passwd");
    let error = world.containers.create(world.script("../a", "true")).await.unwrap_err();
    assert!(matches!(error, Error::Invalid(_)));
    // The name is free again.
    let container = world.run(world.script("a", "true")).await;
    assert!(matches!(world.containers.create(world.script("a", "true")).await, Err(Error::AlreadyExists(_))));
    assert_eq!(container.wait().await.unwrap().code, 0);
    world.close().await;
}

#[tokio::test]
async fn processes_run_beside_the_first_one() {
    let world = World::open().await;
    let mut spec = world.script("one", "sleep 1000");
    spec.env = vec![("COLOR".into(), "red".into())];
    let container = world.run(spec).await;

    let mut exec = ExecSpec::new(["sh", "-c", "id -un; echo $COLOR $HOME $SIZE; cat; exit 3"]);
    exec.user = Some(User { name: "web".into(), ..User::default() });
    exec.env = vec![("SIZE".into(), "XL".into())];
    exec.stdin = true;
    let mut process = container.exec(exec).await.unwrap();
    process.stdin.as_mut().unwrap().write_all(b"input\n").await.unwrap();
    let output = process.output(LIMIT).await.unwrap();
    assert_eq!(
        (output.code, String::from_utf8(output.stdout).unwrap().as_str()),
        (3, "web\nred /srv XL\ninput\n")
    );

    let error = container.exec(ExecSpec::new(["missing"])).await.err().unwrap().to_string();
    assert!(error.contains("executable file not found"), "{error}");

    // An exec process is killed when its handle is dropped.
    let process = container.exec(ExecSpec::new(["sleep", "4242"])).await.unwrap();
    eventually("the process", || processes_with("sleep\u{0}4242").len() == 1).await;
    drop(process);
    eventually("the exit of the process", || processes_with("sleep\u{0}4242").is_empty()).await;

    // Background children of an exec process do not delay its output.
    let output = container
        .exec(ExecSpec::new(["sh", "-c", "sleep 1000 & echo done"]))
        .await
        .unwrap()
        .output(2)
        .await
        .unwrap();
    assert_eq!((output.code, output.stdout), (0, b"do".to_vec()));
    world.close().await;
}

#[tokio::test]
async fn terminals_have_a_size_and_carry_both_ways() {
    let world = World::open().await;
    let mut spec = world.script("one", "read line; stty size; echo got $line; read line");
    (spec.terminal, spec.stdin) = (true, Stdin::Open);
    let container = world.run(spec).await;
    container.resize(TerminalSize { width: 91, height: 33 }).await.unwrap();
    let mut attached = container.attach(true, true, false).await.unwrap();
    attached.stdin.as_mut().unwrap().write_all(b"hello\n").await.unwrap();
    world.logged("one", "stdout F got hello").await;
    assert!(world.log("one").contains("stdout F 33 91"), "{}", world.log("one"));

    let mut exec = ExecSpec::new(["sh", "-c", "stty size; tty; read line; echo $line"]);
    (exec.terminal, exec.stdin) = (Some(TerminalSize { width: 80, height: 25 }), true);
    let mut process = container.exec(exec).await.unwrap();
    process.stdin.as_mut().unwrap().write_all(b"bye\n").await.unwrap();
    let mut text = String::new();
    process.stdout.as_mut().unwrap().read_to_string(&mut text).await.unwrap();
    assert_eq!(process.wait().await.unwrap().code, 0);
    assert!(
        text.contains("25 80\r\n") && text.contains("/dev/pts/") && text.ends_with("bye\r\n"),
        "{text:?}"
    );

    attached.stdin.as_mut().unwrap().write_all(b"\n").await.unwrap();
    assert_eq!(container.wait().await.unwrap().code, 0);
    let mut text = String::new();
    attached.stdout.unwrap().read_to_string(&mut text).await.unwrap();
    assert!(text.contains("got hello\r\n"), "{text:?}");
    world.close().await;
}

#[tokio::test]
async fn input_ends_with_the_first_user_who_attached() {
    let world = World::open().await;
    let mut spec = world.script("one", "cat; echo end >&2");
    spec.stdin = Stdin::Once;
    let container = world.run(spec).await;
    let mut attached = container.attach(true, true, true).await.unwrap();
    let data = "0123456789abcde\n".repeat(20_000);
    let (mut stdin, mut stdout) = (attached.stdin.take().unwrap(), attached.stdout.take().unwrap());
    let mut read = String::new();
    let write = async {
        stdin.write_all(data.as_bytes()).await.unwrap();
        drop(stdin);
    };
    tokio::join!(write, async { stdout.read_to_string(&mut read).await.unwrap() });
    assert!(read == data, "{} bytes of {}", read.len(), data.len());
    assert_eq!(container.wait().await.unwrap().code, 0);
    let mut errors = String::new();
    attached.stderr.unwrap().read_to_string(&mut errors).await.unwrap();
    assert_eq!(errors, "end\n");
    assert_eq!(world.log("one").lines().count(), 20_001);
    world.close().await;
}

#[tokio::test]
async fn too_much_memory_is_distinguished_from_other_exits() {
    let world = World::open().await;
    let mut spec = world.script("one", "tail /dev/zero");
    spec.resources.memory_limit = Some(16 << 20);
    let exit = world.run(spec).await.wait().await.unwrap();
    assert_eq!((exit.code, exit.is_oom_killed), (137, true));
    let exit = world.run(world.script("two", "sleep 1000")).await.stop(Duration::ZERO).await.unwrap();
    assert_eq!((exit.code, exit.signal, exit.is_oom_killed), (137, Some(9), false));
    world.close().await;
}

#[tokio::test]
async fn stopping_signals_first_and_kills_then() {
    let world = World::open().await;
    let deaf =
        world.run(world.script("deaf", "trap '' TERM; echo ready; while true; do sleep 1; done")).await;
    let mut spec = world.script("polite", "trap 'exit 5' QUIT; echo ready; while true; do sleep 0.1; done");
    spec.stop_signal = Some("SIGQUIT".into());
    let polite = world.run(spec).await;
    world.logged("deaf", "ready").await;
    world.logged("polite", "ready").await;
    assert_eq!(polite.stop(Duration::from_secs(30)).await.unwrap().code, 5);
    assert_eq!(deaf.stop(Duration::from_millis(300)).await.unwrap().signal, Some(9));
    assert_eq!(deaf.stop(Duration::from_millis(300)).await.unwrap().signal, Some(9));
    // A container that never started.
    let idle = world.containers.create(world.script("idle", "true")).await.unwrap();
    assert_eq!(idle.stop(Duration::ZERO).await.unwrap().signal, Some(9));
    world.close().await;
}

#[tokio::test]
async fn an_ordinary_container_is_confined() {
    let world = World::open().await;
    fs::write(world.dir.join("hosts"), "127.0.0.1 localhost\n").unwrap();
    let script = "id -u; id -G; hostname; cat /etc/hosts; grep -c . /proc/sys/kernel/core_pattern
        echo x > /etc/hosts || echo hosts are read-only
        echo x > /file || echo root is read-only
        echo x > /proc/sys/kernel/core_pattern || echo sysctls are read-only
        unshare -U true || echo no namespaces
        head -c 2000000 /dev/zero > /tmp/file || echo tmp is full
        grep CapEff /proc/self/status; grep CapBnd /proc/self/status; grep Seccomp: /proc/self/status
        echo to the log > /dev/stdout; ulimit -n; cat /proc/sys/net/ipv4/ip_unprivileged_port_start";
    let mut spec = world.script("one", script);
    spec.user = User { name: "web".into(), supplemental_groups: vec![7], ignores_image_groups: false };
    spec.hostname = Some("pod-1".into());
    spec.mounts = vec![
        Mount::bind(world.dir.join("hosts"), "/etc/hosts").read_only(),
        Mount::tmpfs(Some(1 << 20), "/tmp"),
    ];
    spec.mounts[1].options.push("mode=1777".into());
    spec.is_read_only = true;
    spec.no_new_privileges = true;
    spec.capabilities.drop = vec!["ALL".into()];
    spec.capabilities.add = vec!["NET_BIND_SERVICE".into()];
    spec.rlimits = vec![naru_linux_containers::Rlimit { name: "RLIMIT_NOFILE".into(), soft: 100, hard: 200 }];
    spec.sysctls.insert("net.ipv4.ip_unprivileged_port_start".into(), "80".into());
    assert_eq!(world.run(spec).await.wait().await.unwrap().code, 0, "{}", world.log("one"));
    let log = world.log("one");
    let output: String = log
        .lines()
        .filter_map(|line| line.strip_prefix("stdout F "))
        .map(|line| line.to_owned() + "\n")
        .collect();
    let expected = "33\n34 7 50\npod-1\n127.0.0.1 localhost\n1\nhosts are read-only\nroot is read-only\nsysctls are read-only\n\
        no namespaces\ntmp is full\nCapEff:\t0000000000000000\nCapBnd:\t0000000000000400\nSeccomp:\t2\nto the log\n100\n80\n";
    assert_eq!(output, expected, "{log}");

    // A privileged container is not confined.
    let mut spec = world
        .script(
            "two",
            "mkdir /m && mount -t tmpfs m /m && test -e /dev/kmsg && grep Seccomp: /proc/self/status",
        )
        .privileged();
    spec.seccomp = Seccomp::Unconfined;
    assert_eq!(world.run(spec).await.wait().await.unwrap().code, 0, "{}", world.log("two"));
    assert_eq!(world.log("two"), "stdout F Seccomp:\t0\n");
    world.close().await;
}

#[tokio::test]
async fn limits_change_while_a_container_runs() {
    let world = World::open().await;
    let mut spec = world.script("one", "head -c 3000000 /dev/zero > /file; echo ready; sleep 1000");
    spec.resources =
        Resources { memory_limit: Some(64 << 20), cpu_shares: Some(512), ..Resources::default() };
    let container = world.run(spec).await;
    world.logged("one", "ready").await;
    let usage = container.stats().await.unwrap();
    assert!(usage.memory_bytes > 0 && usage.cpu_nanoseconds > 0 && usage.pids > 0, "{usage:?}");
    let written = container.writable_layer(false, CancellationToken::new()).await.unwrap();
    assert!((3_000_000..4_000_000).contains(&written), "{written}");
    container.update(Resources { memory_limit: Some(32 << 20), ..Resources::default() }).await.unwrap();
    let (adopted, _) = world.containers.adopt().await.unwrap();
    assert_eq!(
        (adopted[0].spec().resources.memory_limit, adopted[0].spec().resources.cpu_shares),
        (Some(32 << 20), Some(512))
    );
    let output =
        container.exec(ExecSpec::new(["cat", "/sys/fs/cgroup/memory/memory.limit_in_bytes"])).await.unwrap();
    let output = output.output(LIMIT).await.unwrap();
    assert!(output.code != 0 || output.stdout == b"33554432\n", "{output:?}"); // cgroup v2 has no such file.
    world.close().await;
}

#[tokio::test]
async fn logs_are_rotated() {
    let world = World::open().await;
    let mut spec = world.script("one", "cat");
    spec.stdin = Stdin::Open;
    let container = world.run(spec).await;
    let mut stdin = container.attach(true, false, false).await.unwrap().stdin.unwrap();
    stdin.write_all(b"before\n").await.unwrap();
    world.logged("one", "before").await;
    fs::rename(world.dir.join("one.log"), world.dir.join("old.log")).unwrap();
    container.reopen_log().await.unwrap();
    stdin.write_all(b"after\n").await.unwrap();
    world.logged("one", "after").await;
    assert_eq!(
        (world.log("old").as_str(), world.log("one").as_str()),
        ("stdout F before\n", "stdout F after\n")
    );
    world.close().await;
}

#[tokio::test]
async fn containers_share_namespaces_without_one_another() {
    let world = World::open().await;
    let spec = NamespacesSpec {
        name: "pod".into(),
        network: true,
        ipc: true,
        hostname: Some("pod-1".into()),
        pid: true,
        sysctls: [
            ("net.ipv4.ip_unprivileged_port_start".into(), "80".into()),
            ("kernel.shmmni".into(), "99".into()),
        ]
        .into(),
        shm_size: None,
    };
    let bad = NamespacesSpec { sysctls: [("kernel.panic".into(), "1".into())].into(), ..spec.clone() };
    assert!(matches!(world.containers.create_namespaces(bad).await, Err(Error::Invalid(_))));
    let namespaces = world.containers.create_namespaces(spec).await.unwrap();
    let member = |id, script| {
        let mut spec = world.script(id, script);
        (spec.network, spec.ipc) = (namespaces.network.clone(), namespaces.ipc.clone());
        (spec.uts, spec.pid) = (namespaces.uts.clone(), namespaces.pid.clone());
        spec.mounts.push(Mount::bind(namespaces.shm.clone().unwrap(), "/dev/shm"));
        spec
    };
    // The container leaves a background process, which is killed when the container exits.
    let one = world
        .run(member("one", "echo hello > /dev/shm/file; sleep 4243 & echo ready; read line; sleep 1000"))
        .await;
    world.logged("one", "ready").await;
    let script = "hostname; cat /dev/shm/file /proc/sys/kernel/shmmni /proc/sys/net/ipv4/ip_unprivileged_port_start; ps | grep -c [4]243";
    let two = world.run(member("two", script)).await;
    assert_eq!(two.wait().await.unwrap().code, 0);
    assert_eq!(world.log("two"), "stdout F pod-1\nstdout F hello\nstdout F 99\nstdout F 80\nstdout F 1\n");
    assert_eq!(one.stop(Duration::ZERO).await.unwrap().signal, Some(9));
    assert!(processes_with("sleep\u{0}4243").is_empty());
    assert_eq!(world.containers.adopt().await.unwrap().1, [namespaces]);
    world.close().await;
}

#[tokio::test]
async fn the_first_process_of_shared_pids_shows_nothing_of_the_host() {
    let world = World::open().await;
    let spec = NamespacesSpec { name: "pod".into(), pid: true, ..NamespacesSpec::default() };
    let namespaces = world.containers.create_namespaces(spec).await.unwrap();
    // Inspects the other processes as users of `kubectl debug` can, and leaves an orphan behind.
    let script =
        "cd /proc/1 && ls -A root/ && ls -A cwd/ && ls -A fd/ && wc -l < mountinfo && ls task && cat comm
        tr '\\0' ' ' < cmdline | grep -c /
        grep -E '^(Uid|Gid|Cap|NoNewPrivs|Seccomp:)' status
        sh -c 'sleep 0.1 & exec true'; sleep 1; cat /proc/[0-9]*/stat | grep -c ') Z '";
    let mut spec = world.script("one", script);
    spec.pid = namespaces.pid.clone();
    spec.capabilities.add = vec!["SYS_PTRACE".into()];
    world.run(spec).await.wait().await.unwrap();
    let expected = "1 1 pause 0 Uid: 65535 65535 65535 65535 Gid: 65535 65535 65535 65535 \
        CapInh: 0000000000000000 CapPrm: 0000000000000000 CapEff: 0000000000000000 CapBnd: 0000000000000000 \
        CapAmb: 0000000000000000 NoNewPrivs: 1 Seccomp: 2 0";
    let log = world.log("one").replace("stdout F ", "");
    assert_eq!(log.split_whitespace().collect::<Vec<_>>().join(" "), expected, "{log}");

    let pid = fs::read_to_string(world.dir.join("state/namespaces/pod/init.pid")).unwrap();
    let is_alive = || fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| !line.is_empty());
    assert!(is_alive());
    namespaces.remove().await.unwrap();
    eventually("the exit of the first process", || !is_alive()).await;
    world.close().await;
}

#[tokio::test]
async fn deleted_files_that_are_open_are_found_once_with_their_mounts() {
    let world = World::open().await;
    let script = "exec 3>/own 4>/data/file; head -c 1048576 /dev/zero >&3; head -c 2097152 /dev/zero >&4
        rm /own /data/file; sleep 1000 & echo ready; wait";
    let mut spec = world.script("one", script);
    fs::create_dir(world.dir.join("volume")).unwrap();
    spec.mounts.push(Mount::bind(world.dir.join("volume"), "/data"));
    let container = world.run(spec).await;
    world.logged("one", "ready").await;
    let files = container.deleted_files(CancellationToken::new()).await.unwrap();
    let mut found: Vec<_> = files
        .iter()
        .map(|file| (file.source.file_name().unwrap().to_str().unwrap(), file.bytes >> 20))
        .collect();
    found.sort_unstable();
    assert_eq!(found, [("one", 1), ("volume", 2)]);
    container.remove().await.unwrap();
    world.close().await;
}

#[tokio::test]
async fn directories_are_measured_and_removed_however_deep_a_container_nests_them() {
    let world = World::open().await;
    // Directories nested too deeply for any path, and for recursion on a thread's stack.
    let script = "path=$(yes d | head -n 1900 | tr '\\n' /); mkdir top
        for step in $(seq 11); do mkdir -p new/$path && mv top new/$path && mv new top || exit 1; done";
    let container = world.run(world.script("one", script)).await;
    assert_eq!(container.wait().await.unwrap().code, 0, "{}", world.log("one"));
    // The tree is so deep that its size counts as above any limit.
    assert!(container.writable_layer(false, CancellationToken::new()).await.unwrap() > 1 << 40);
    container.remove().await.unwrap();
    world.close().await;
}

#[tokio::test]
async fn a_container_among_all_processes_takes_its_own_along() {
    let world = World::open().await;
    let mut spec = world.script("one", "sleep 4244 & exit 4");
    (spec.pid, spec.network, spec.ipc, spec.uts) =
        (Namespace::Host, Namespace::Host, Namespace::Host, Namespace::Host);
    assert_eq!(world.run(spec).await.wait().await.unwrap().code, 4);
    assert!(processes_with("sleep\u{0}4244").is_empty());
    world.close().await;
}

#[tokio::test]
async fn hostile_containers_harm_themselves() {
    let world = World::open().await;
    // A fork bomb. The init process does not fork again, because a shell exits if a fork fails.
    let mut spec = world.script("forks", "bomb() { bomb | bomb & }; (bomb) & exec sleep 4245");
    spec.resources.pids_limit = Some(30);
    let forks = world.run(spec).await;
    // Writes more than its log's disk can take.
    let small = world.dir.join("small");
    fs::create_dir(&small).unwrap();
    let mount =
        Command::new("mount").args(["-t", "tmpfs", "-o", "size=64k", "small"]).arg(&small).status().unwrap();
    assert!(mount.success());
    let mut spec = world.script("writes", "yes | head -c 1000000; exit 3");
    spec.log = Some(small.join("log"));
    assert_eq!(world.run(spec).await.wait().await.unwrap().code, 3);
    let log = fs::read_to_string(small.join("log")).unwrap();
    assert!(log.lines().count() > 100 && log.lines().all(|line| line.ends_with(" stdout F y")), "{log}");
    assert!(Command::new("umount").arg(&small).status().unwrap().success());
    assert_eq!(forks.stop(Duration::ZERO).await.unwrap().signal, Some(9));
    world.close().await;
}

#[tokio::test]
async fn a_user_who_does_not_read_holds_a_container_up_only_for_a_while() {
    let world = World::open().await;
    let mut spec = world.script("one", "read line; yes | head -c 1000000; exit 3");
    spec.stdin = Stdin::Open;
    let container = world.run(spec).await;
    let mut attached = container.attach(true, true, false).await.unwrap();
    attached.stdin.as_mut().unwrap().write_all(b"go\n").await.unwrap();
    assert_eq!(container.wait().await.unwrap().code, 3);
    assert_eq!(world.log("one").lines().count(), 500_000);
    world.close().await;
}

#[tokio::test]
async fn crun_does_the_same() {
    // crun rejects hybrid cgroups, so the v2 hierarchy is hidden from it.
    let script = "#!/bin/sh\nexec unshare -m sh -c 'umount /sys/fs/cgroup/unified 2>/dev/null; exec crun \"$@\"' crun \"$@\"\n";
    let dir = tempfile::tempdir().unwrap();
    let program = dir.path().join("crun");
    fs::write(&program, script).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    let world = World::open_with(|settings| settings.oci_runtime = Some(program)).await;

    let mut spec = world.script("one", "echo hello; read line; exit 3");
    (spec.terminal, spec.stdin) = (true, Stdin::Open);
    let container = world.run(spec).await;
    world.logged("one", "hello").await;
    let output =
        container.exec(ExecSpec::new(["echo", "beside"])).await.unwrap().output(LIMIT).await.unwrap();
    assert_eq!(output.stdout, b"beside\n");
    container.attach(true, false, false).await.unwrap().stdin.unwrap().write_all(b"\n").await.unwrap();
    assert_eq!(container.wait().await.unwrap().code, 3);
    let mut spec = world.script("two", "");
    spec.args = vec!["missing".into()];
    let error = world.containers.create(spec).await.unwrap_err().to_string();
    assert!(error.contains("missing"), "{error}");
    let mut spec = world.script("three", "");
    spec.rootfs = RootFs::Dir(world.dir.join("base"));
    assert_eq!(world.run(spec).await.stop(Duration::from_secs(20)).await.unwrap().code, 0);
    world.close().await;
}

#[tokio::test]
async fn a_container_that_has_frozen_one_of_its_processes_can_be_stopped() {
    let world = World::open().await;
    // The first line is for version 1 of cgroups, the second for version 2.
    let script = "cd /sys/fs/cgroup; sleep 1000 &
        { cd freezer && mkdir sub && echo $! > sub/cgroup.procs && echo FROZEN > sub/freezer.state; } ||
        { mkdir sub && echo $! > sub/cgroup.procs && echo 1 > sub/cgroup.freeze; } && echo frozen
        wait";
    let container = world.run(world.script("one", script).privileged()).await;
    world.logged("one", "frozen").await;
    assert_eq!(container.stop(Duration::ZERO).await.unwrap().code, 137);
    world.close().await;
}

#[tokio::test]
async fn a_project_s_volume_has_the_files_of_one_image_at_a_time() {
    let world = World::open().await;
    let volume = world.dir.join("volume");
    fs::create_dir(&volume).unwrap();
    let spec = |id: &str, version: &str, script: &str| {
        let layer = world.dir.join(version);
        fs::create_dir_all(layer.join("app")).unwrap();
        fs::write(layer.join("app/version"), version).unwrap();
        let mut spec = world.script(id, script);
        spec.rootfs = RootFs::Layers(vec![world.dir.join("base"), layer]);
        spec.mounts = vec![Mount::bind(&volume, "/app")];
        spec.project = Some(naru_linux_containers::ProjectMounts {
            dir: "/app".into(),
            source: volume.clone(),
            kept_dirs: vec!["".into()],
        });
        spec
    };
    let server = world.run(spec("server", "v1", "until test -e /app/done; do sleep 0.05; done")).await;
    let refusal = world.containers.create(spec("early", "v2", "true")).await.err().unwrap().to_string();
    assert!(refusal.contains("another version"), "{refusal}");
    assert_eq!(fs::read_to_string(volume.join("version")).unwrap(), "v1");
    world.run(spec("task", "v1", "touch /app/done")).await;
    server.wait().await.unwrap();
    for container in world.containers.adopt().await.unwrap().0 {
        container.wait().await.unwrap();
    }
    let next = world.run(spec("next", "v2", "test -e /app/done && grep -q v2 /app/version")).await;
    assert_eq!(next.wait().await.unwrap().code, 0);
    world.close().await;
}
