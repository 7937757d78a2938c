//! `naru deploy` of Linux images that have data.

use naru_tests::linux::{LinuxCluster, image};

#[tokio::test]
async fn the_claim_keeps_an_images_volume_for_one_pod_at_a_time() {
    let linux = LinuxCluster::start().await;
    let (kubectl, redis) = (linux.cluster.kubectl(), image("redis"));
    let deploy = |image: &str, flags: &[&str]| {
        linux.cluster.naru(&[&["deploy", image, "--name", "db", "--port", "6379"], flags].concat())
    };
    let shell = |script: &str| kubectl.run(&["exec", "deploy/db", "--", "sh", "-c", script]).ok();
    assert!(deploy(&image("nginx"), &["--storage", "1Gi"]).refused().contains("has no VOLUME"));
    // The cluster's own images are read, too.
    linux.cluster.naru(&["image", "pull", &redis]).ok();
    let note = deploy(&redis, &["--dry-run"]).stderr;
    assert!(note.contains("has the only copy of the files in /data"), "{note}");
    linux.cluster.naru(&["image", "rm", &redis]).ok();

    deploy(&redis, &["--replicas", "1", "--no-storage"]).ok();
    // A VOLUME gets a claim without a flag.
    deploy(&redis, &[]).ok();
    assert_eq!(kubectl.field("deployment/db", ".spec.strategy.type"), "Recreate");
    // Redis saves this only when it exits.
    shell("redis-cli set key kept");
    assert!(deploy(&redis, &["--canary", "10"]).refused().contains("no canary"));
    assert!(deploy(&redis, &["--replicas", "2"]).refused().contains("one replica only"));
    // The version before had no claim.
    linux.cluster.naru(&["rollback", "db"]).ok();
    assert_eq!(shell("redis-cli get key"), "kept\n");

    let deleted = linux.cluster.naru(&["delete", "db"]).ok();
    assert!(deleted.contains("kept its files in /data (claim db-data)"), "{deleted}");
    deploy(&redis, &[]).ok();
    assert_eq!(shell("redis-cli get key"), "kept\n");
}
