//! `naru logs --since`.

use naru_tests::{Cluster, eventually, guest};

use super::{Fixture, call};

#[tokio::test]
async fn the_log_names_versions_and_outlives_a_restart_with_a_torn_write() {
    let mut shop = Fixture::on(Cluster::start());
    let deploy = format!("deploy {} --name notes", guest("spin5").display());
    let url = shop.url(&deploy);
    // More than one page of the API.
    call(&url, "print | first\nrepeat | 1200 | print | more").await;
    shop.url(&format!("{deploy} --env CHANGED=yes"));
    call(&url, "print | last").await;
    let expected = format!("[v1] first\n{}[v2] last\n", "[v1] more\n".repeat(1200));
    eventually("the log has both versions", async || {
        let log = shop.naru("logs notes --since 24h").ok();
        if log == expected { Ok(()) } else { Err(log) }
    })
    .await;
    assert_eq!(shop.naru("logs notes").ok().lines().count(), 1000);
    assert_eq!(shop.naru("logs notes --tail 1100").ok().lines().count(), 1100);
    assert_eq!(shop.naru("logs notes --since 1us").ok(), "");

    // The log is bound to the namespace's uid.
    let kubectl = shop.cluster.kubectl();
    let uid = kubectl.field("namespace/default", ".metadata.uid");
    assert_eq!(shop.cluster.stop(), 0);
    let file = shop.cluster.data_dir().join("nodes/naru/runtime/log-archive/default/deployment.notes/0");
    let records = std::fs::read_to_string(&file).unwrap();
    assert!(records.contains(&uid));
    std::fs::write(&file, format!("{records}{}", &records[..40])).unwrap();

    shop.cluster.up();
    eventually("the log is whole, and the torn write is reported", async || {
        let log = shop.cluster.naru(&["logs", "notes", "--since", "24h"]);
        if log.stdout == expected && log.stderr.contains("the host naru cannot read some lines") {
            Ok(())
        } else {
            Err(log.stdout + &log.stderr)
        }
    })
    .await;
}
