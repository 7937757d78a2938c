//! Backups of volumes in the servers' own directories.

use std::{fs, process::Command};

use naru_tests::{
    api::Api,
    eventually, finish, guest,
    hosts::{Host, Network},
    naru_binary,
};

const SCHEDULE: &str = "--snapshot-interval=1h";
const PROJECT: &str = "name = 'db'\nstorage.paths = ['/data']\nbackup.copy = true\n\
                       [build]\ncommand = 'true'\noutput = 'db.wasm'\n";

#[tokio::test]
async fn the_latest_backup_comes_from_any_server_and_is_never_an_older_one_in_soak() {
    let mut network = Network::start();
    let [mut amber, mut birch] = ["amber", "birch"].map(|name| network.host_on_real_disk(name));
    amber.serve(&[SCHEDULE]).await;
    let url = amber.url();
    amber.join_as_node(&url, &amber.token("node"));
    amber.kubectl().run(&["wait", "--for=create", "node/amber", "--timeout=120s"]).ok();
    amber.kubectl().run(&["wait", "--for=condition=Ready", "node/amber", "--timeout=120s"]).ok();
    let home = tempfile::tempdir().unwrap();
    let project = home.path().join("db");
    fs::create_dir(&project).unwrap();
    fs::write(project.join("naru.toml"), PROJECT).unwrap();
    fs::copy(guest("spin5"), project.join("db.wasm")).unwrap();
    let naru = |line: &str| {
        let mut command = Command::new(naru_binary());
        command.args(line.split(' ')).current_dir(&project);
        finish(command.env("KUBECONFIG", amber.kubeconfig()).env("HOME", home.path()))
    };
    naru("deploy").ok();
    let older = backup_after(&amber, "").await;

    // Only the second server's backup has this file.
    let rows = || {
        let volume = amber.kubectl().field("pvc/db-data", ".spec.volumeName");
        amber.dir().join(format!("node/volumes/{volume}/files/data/rows"))
    };
    fs::write(rows(), "newer").unwrap();
    birch.start(&birch.server_arguments(&["--join", &url, "--token", &amber.token("member"), SCHEDULE]));
    birch.server_is_ready().await;
    backup_after(&amber, &older).await;
    fs::remove_file(rows()).unwrap();
    naru("volume import --app db --backup latest --yes").ok();
    assert_eq!(fs::read_to_string(rows()).unwrap(), "newer");

    let uid = amber.kubectl().field("namespace/default", ".metadata.uid");
    let path = format!("/naru/v1/volume-backups?namespace=default&uid={uid}&name=db");
    assert_eq!(Api::with(&amber.kubeconfig()).await.get(&path).await.status, 404, "it is for members");

    let check_refused = |reason: &str| {
        let output = naru("volume export db.tar --backup latest");
        assert!(output.code == 1 && output.stderr.contains(reason), "{output:?}");
        assert!(output.stderr.contains(&format!("--backup {older}")), "{output:?}");
    };
    fs::remove_dir_all(birch.dir().join("server/snapshots/volumes")).unwrap();
    check_refused("was not found");
    birch.kill("server");
    check_refused("no response from birch");
    assert!(naru(&format!("volume export db.tar --backup {older}")).ok().contains(&older));
}

/// Waits for a backup that is later than `time`, and returns its time.
async fn backup_after(member: &Host, time: &str) -> String {
    eventually("the volume has a new backup", async || {
        let newest = member.kubectl().field("pvc/db-data", r".metadata.annotations.naru\.dev/newest-backup");
        if newest.as_str() > time { Ok(newest) } else { Err(member.log("server")) }
    })
    .await
}
