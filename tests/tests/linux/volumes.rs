//! `naru volume` and scheduled backups, as a user with the role `edit` in one namespace.

use std::{fs, path::PathBuf, process::Command};

use naru_tests::{
    CommandOutput, Options, eventually, finish,
    linux::{LinuxCluster, SmallDisk, image},
    naru_command,
};
use serde_json::json;

/// It does not exit while the file `/data/hold` exists.
const PROJECT: &str = r#"
name = "db"
expose = "none"
args = ["sh", "-c", "trap 'while [ -e /data/hold ]; do sleep 0.1; done; exit' TERM; sleep 9999 & wait"]
storage = { paths = ["/data"], size = "8Mi" }
pod-template-patch.spec.terminationGracePeriodSeconds = 45
"#;
const DESCRIBE: &str = "cd /data; stat -c '%N %u:%g %a %h' *; cat rows";

struct Fixture {
    linux: LinuxCluster,
    project: PathBuf,
}

#[tokio::test]
async fn a_volume_is_copied_whole_and_every_failure_leaves_the_original_in_soak() {
    let db = Fixture::start(2).await;
    let (kubectl, file) = (db.linux.kubectl(), |name| db.project.join(name));
    db.deploy(r#"dump = "sh -c 'echo half; echo no such table >&2; exit 3'""#);
    db.shell("cd /data; echo one >rows; chown 999:998 rows; chmod 640 rows; ln rows twin; ln -s /etc out");
    let original = db.shell(DESCRIBE);

    db.status_shows("the dump command exited with 3: no such table").await;
    db.check_refused("volume export db.sql --backup latest", "it has no backup yet");
    db.deploy("copy = true");
    db.status_shows("last backed up at").await;

    db.naru("volume export db.tar").ok();
    fs::write(file("half.tar"), &fs::read(file("db.tar")).unwrap()[..1024]).unwrap();
    fs::write(file("other.tar"), [0; 1024]).unwrap();
    db.check_refused("volume import half.tar --app db --yes", "the archive is incomplete");
    db.check_refused("volume import other.tar --app db --yes", "has no directory files/data");
    db.check_refused("volume import db.tar --app db", "add --yes");
    db.check_refused("volume export theirs.tar -n kube-system", "forbidden");

    let host = || kubectl.field("pvc/db-data", r".metadata.annotations.volume\.kubernetes\.io/selected-node");
    let (first, nodes) = (host(), kubectl.field("nodes", ".items[*].metadata.name"));
    let second = nodes.split(' ').find(|node| *node != first).unwrap();
    let volumes = |node: &str| db.linux.data_dir().join(format!("nodes/{node}/volumes"));
    fs::create_dir_all(volumes(second)).unwrap();
    let disk = SmallDisk::mount(&volumes(second), "size=12m");
    db.check_refused("volume move", "not enough free disk space");
    drop(disk);

    // The command is killed while the application is stopping.
    kubectl.run(&["wait", "--for=condition=Ready", "application/db", "--timeout=120s"]).ok();
    let hold = volumes(&first).join(kubectl.field("pvc/db-data", ".spec.volumeName")).join("files/data/hold");
    fs::write(&hold, "").unwrap();
    let mut moving = db.command("volume move").spawn().unwrap();
    db.status_shows("it is stopped during a move").await;
    moving.kill().unwrap();
    moving.wait().unwrap();
    db.lock_is_removed().await;
    assert_eq!(host(), first);
    fs::remove_file(hold).unwrap();

    // A server that has died leaves its lock behind.
    let lock = json!({ "id": "a", "operation": "a move", "stopsApplication": true, "expires": "2020-01-01T00:00:00Z" });
    kubectl.run(&["annotate", "pvc/db-data", &format!("naru.dev/volume-lock={lock}")]).ok();
    db.lock_is_removed().await;

    assert_eq!(db.naru("volume move").ok(), format!("the volume of db is on {second}\n"));
    for source in ["db.tar", "--backup latest"] {
        assert_eq!(db.shell(&format!("{DESCRIBE}; echo two >rows; touch later")), original);
        db.naru(&format!("volume import {source} --app db --yes")).ok();
    }
    assert_eq!(db.shell(DESCRIBE), original);
    kubectl
        .run(&["patch", "pvc/db-data", "-p", r#"{"spec":{"resources":{"requests":{"storage":"9Mi"}}}}"#])
        .ok();
    eventually("one volume is left, and has grown", async || {
        let dirs = [&first, second].map(|node| fs::read_dir(volumes(node)).unwrap().count());
        let sizes = kubectl.field("pv", ".items[*].spec.capacity.storage");
        if dirs == [0, 1] && sizes == "9Mi" { Ok(()) } else { Err(format!("{dirs:?} {sizes}")) }
    })
    .await;

    kubectl.run(&["delete", "pvc/db-data", "--wait=false"]).ok();
    for line in ["volume export last.tar", "volume move", "stop", "restart"] {
        db.check_refused(line, "its claim is being deleted");
    }
    assert_eq!(db.shell(DESCRIBE), original);
}

#[tokio::test]
async fn a_dump_that_is_given_up_leaves_no_process_in_soak() {
    let db = Fixture::start(1).await;
    db.deploy(r#"dump = "sh -c 'sleep 7777 & echo $! >/tmp/dump; wait'""#);
    let unreadable = db.command("exec -- cat").stdin(fs::File::open("/").unwrap()).output().unwrap();
    assert_eq!(unreadable.status.code(), Some(1), "an error is not the end of the input: {unreadable:?}");
    let pid =
        eventually("the dump runs", async || db.shell("cat /tmp/dump || true").trim().parse::<u32>()).await;
    db.linux.kubectl().run(&["annotate", "pvc/db-data", "naru.dev/volume-lock-"]).ok();
    eventually("its child is killed", async || {
        let command = db.shell(&format!("test -e /tmp/dump; cat /proc/{pid}/cmdline || true"));
        if command.is_empty() { Ok(()) } else { Err(command) }
    })
    .await;
}

impl Fixture {
    async fn start(nodes: u32) -> Self {
        let options = Options { nodes, args: vec!["--snapshot-interval=1h".into()], ..Options::default() };
        let linux = LinuxCluster::start_as(options, |_| ()).await;
        let project = linux.build_context();
        fs::write(project.join("kubeconfig"), linux.naru(&["access", "grant", "ada"]).ok()).unwrap();
        Self { linux, project }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = naru_command();
        command.args(line.split(' ')).current_dir(&self.project);
        command.env("KUBECONFIG", self.project.join("kubeconfig")).env("HOME", self.linux.temp_dir());
        command
    }

    fn naru(&self, line: &str) -> CommandOutput {
        finish(&mut self.command(line))
    }

    fn deploy(&self, backup: &str) {
        let project = format!("image = '{}'{PROJECT}backup.{backup}", image("busybox"));
        fs::write(self.project.join("naru.toml"), project).unwrap();
        self.naru("deploy").ok();
    }

    fn shell(&self, script: &str) -> String {
        finish(self.command("exec -- sh -ec").arg(script)).ok()
    }

    #[track_caller]
    fn check_refused(&self, line: &str, expected: &str) {
        let output = self.naru(line);
        assert!(output.code == 1 && output.stderr.contains(expected), "{output:?}");
    }

    async fn status_shows(&self, text: &str) {
        eventually(text, async || {
            let output = format!("{:?}", self.naru("status db"));
            if output.contains(text) { Ok(()) } else { Err(output) }
        })
        .await;
    }

    async fn lock_is_removed(&self) {
        eventually("the lock is removed", async || {
            let lock =
                self.linux.kubectl().field("pvc/db-data", r".metadata.annotations.naru\.dev/volume-lock");
            if lock.is_empty() { Ok(()) } else { Err(lock) }
        })
        .await;
    }
}
