//! Containers outlive the process that created them.

use std::{
    env, fs,
    os::unix::fs::MetadataExt as _,
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use crate::world::{World, eventually, processes_with, script_in, settings};
use naru_linux_containers::{Container, ContainerState, Containers, Error, ExecSpec, Stdin};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncWriteExt;

/// The variable that names the fixture directory in which `creator` creates containers.
const DIR: &str = "NARU_TEST_DIR";

/// Not a test by itself: the process that is killed.
#[tokio::test]
async fn creator() {
    let Some(dir) = env::var_os(DIR) else { return };
    let dir = Path::new(&dir);
    let containers = Containers::open(settings(dir)).await.unwrap();
    let mut running = script_in(dir, "running", "while read line; do echo $line; done");
    running.stdin = Stdin::Open;
    for spec in [
        running,
        script_in(dir, "ended", "while test ! -e /end; do sleep 0.05; done; exit 5"),
        script_in(dir, "lost", &format!("sleep {}", seconds_of(dir))),
    ] {
        containers.create(spec).await.unwrap().start().await.unwrap();
    }
    containers.create(script_in(dir, "idle", "exit 6")).await.unwrap();
    fs::write(dir.join("ready"), "").unwrap();
    std::future::pending::<()>().await;
}

/// A sleep duration unique to this test, which identifies its process.
fn seconds_of(dir: &Path) -> u64 {
    fs::metadata(dir).unwrap().ino()
}

fn start_creator(dir: &Path) -> Child {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", "adoption::creator"]).env(DIR, dir).stdin(Stdio::null()).stdout(Stdio::null());
    command.spawn().unwrap()
}

#[tokio::test]
async fn a_creator_can_be_killed_at_any_moment() {
    for moment in (0..500).step_by(25) {
        let World { containers, dir } = World::open().await;
        drop(containers);
        let mut creator = start_creator(&dir);
        tokio::time::sleep(Duration::from_millis(moment)).await;
        creator.kill().unwrap();
        creator.wait().unwrap();
        let containers = Containers::open(settings(&dir)).await.unwrap();
        for container in containers.adopt().await.unwrap().0 {
            let status = container.status().await.unwrap();
            match status.state {
                ContainerState::Created | ContainerState::Running => {
                    assert!(container.stop(Duration::ZERO).await.is_ok());
                }
                ContainerState::Exited(exit) => {
                    panic!("{} ended after {moment} ms: {exit:?}", container.id())
                }
            }
        }
        World { containers, dir }.close().await;
    }
}

#[tokio::test]
async fn containers_survive_their_creator() {
    let world = World::open().await;
    let World { containers, dir } = world;
    drop(containers); // Only one process can use the directory at a time.
    let mut creator = start_creator(&dir);
    eventually("four containers", || dir.join("ready").exists() || creator.try_wait().unwrap().is_some())
        .await;
    let refused = Containers::open(settings(&dir)).await.unwrap_err().to_string();
    assert!(refused.contains("another process uses"), "{refused}");
    creator.kill().unwrap(); // SIGKILL
    creator.wait().unwrap();

    // One container exits while its creator is gone, and one loses its monitor.
    fs::write(dir.join("state/containers/ended/rootfs/end"), "").unwrap();
    eventually("an exit code", || dir.join("state/containers/ended/exit.json").exists()).await;
    let lost_dir = dir.join("state/containers/lost").to_string_lossy().into_owned();
    let monitor = processes_with(&lost_dir);
    assert_eq!(monitor.len(), 1);
    send(monitor[0], Signal::KILL);
    eventually("the monitor's exit", || processes_with(&lost_dir).is_empty()).await;
    // A container that was half made.
    fs::create_dir_all(dir.join("state/containers/half/rootfs")).unwrap();

    let containers = Containers::open(settings(&dir)).await.unwrap();
    let (mut found, _) = containers.adopt().await.unwrap();
    found.sort_by_key(|container| container.id().to_owned());
    let ids: Vec<_> = found.iter().map(Container::id).collect();
    assert_eq!(ids, ["ended", "idle", "lost", "running"]);
    let [ended, idle, lost, running] = &found[..] else { unreachable!() };

    assert_eq!(ended.wait().await.unwrap().code, 5);
    assert_eq!(idle.status().await.unwrap().state, ContainerState::Created);
    idle.start().await.unwrap();
    assert_eq!(idle.wait().await.unwrap().code, 6);
    let exit = lost.wait().await.unwrap();
    assert_eq!((exit.is_lost, exit.code, exit.signal), (true, 137, Some(9)));
    assert!(processes_with(&format!("sleep\u{0}{}", seconds_of(&dir))).is_empty());

    assert_eq!(running.status().await.unwrap().state, ContainerState::Running);
    let world = World { containers, dir };
    let mut stdin = running.attach(true, false, false).await.unwrap().stdin.unwrap();
    stdin.write_all(b"still here\n").await.unwrap();
    world.logged("running", "still here").await;
    let output = running.exec(ExecSpec::new(["echo", "beside"])).await.unwrap().output(100).await.unwrap();
    assert_eq!(output.stdout, b"beside\n");
    assert_eq!(running.stop(Duration::ZERO).await.unwrap().signal, Some(9));
    world.close().await;
}

#[tokio::test]
async fn a_signal_finds_a_container_exited_before_its_monitor_does() {
    let world = World::open().await;
    let (container, process, monitor) = start_sleeper(&world).await;
    send(monitor, Signal::STOP);
    send(process, Signal::KILL);
    let is_zombie = || fs::read_to_string(format!("/proc/{process}/stat")).unwrap().contains(") Z ");
    eventually("the container's exit", is_zombie).await;

    let response = container.signal("TERM").await;
    send(monitor, Signal::CONT);
    assert!(matches!(response, Err(Error::NotRunning(_))), "{response:?}");
    assert!(!container.wait().await.unwrap().is_lost);
    world.close().await;
}

#[tokio::test]
async fn waiting_goes_on_until_a_killed_monitor_has_lost_its_lock() {
    let world = World::open().await;
    let (container, process, monitor) = start_sleeper(&world).await;
    send(monitor, Signal::KILL);
    // Prolongs the window in which the monitor's socket is closed but its lock is still held.
    let lock = fs::File::open(world.dir.join("state/containers/sleeper/lock")).unwrap();
    lock.lock().unwrap();
    let mut waiting = std::pin::pin!(container.wait());
    let early = tokio::time::timeout(Duration::from_millis(300), &mut waiting).await;
    assert!(early.is_err(), "{early:?}");
    drop(lock);
    assert_eq!(waiting.await.unwrap().code, 137);
    assert!(fs::read_link(format!("/proc/{process}/exe")).is_err());
    world.close().await;
}

#[tokio::test]
async fn a_stuck_monitor_does_not_keep_its_container() {
    let world = World::open().await;
    let (container, _, monitor) = start_sleeper(&world).await;
    send(monitor, Signal::STOP);
    assert!(container.stop(Duration::ZERO).await.unwrap().is_lost);
    world.close().await;
}

/// A running container, and the IDs of its process and of its monitor.
async fn start_sleeper(world: &World) -> (Container, i32, i32) {
    let container = world.containers.create(world.script("sleeper", "exec sleep 1000")).await.unwrap();
    container.start().await.unwrap();
    let process = container.status().await.unwrap().pid;
    let monitor = processes_with(&world.dir.join("state/containers/sleeper").to_string_lossy())[0];
    (container, process, monitor)
}

fn send(pid: i32, signal: Signal) {
    kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
}
