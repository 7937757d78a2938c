//! Alerts of a control plane that loses its leader, its majority, or its disk space.

use std::net::TcpListener;

use naru_tests::{
    hosts::Network,
    members::{leader_among, three_members},
    webhook::Webhook,
};

use super::second_month::LAPTOP;

fn webhook() -> Webhook {
    Webhook::listen(TcpListener::bind((LAPTOP, 0)).unwrap())
}

#[tokio::test]
async fn a_lost_leader_and_a_lost_majority_are_each_reported_once_in_soak() {
    let (_network, mut hosts) = three_members().await;
    let webhook = webhook();
    hosts[2].stop("server").await;
    hosts[2].start(&hosts[2].server_arguments(&["--alert-webhook", &webhook.url]));
    hosts[2].server_is_ready().await;
    webhook.wait_for("WebhookTest", "resolved").await;
    let leader = leader_among(&hosts).await;
    hosts.swap(0, leader);
    let [first, second, last] = &mut hosts;

    first.kill("server");
    let firing = webhook.wait_for("MemberDown", "firing").await;
    assert_eq!(firing["labels"]["host"], first.name);
    assert!(last.naru(&["status", "-A", "--check"]).refused().contains("does not respond"));
    last.naru(&["status", "--check"]).ok();

    second.stop("server").await;
    assert_eq!(webhook.wait_for("NoLeader", "firing").await["labels"]["host"], last.name);
    assert!(
        last.naru(&["status", "-A", "--check"])
            .refused()
            .contains("the first: the control plane has no leader")
    );
    last.stop("server").await;

    for host in &mut hosts {
        host.start_again("server");
    }
    assert_eq!(webhook.wait_for("MemberDown", "resolved").await["startsAt"], firing["startsAt"]);
    webhook.wait_for("NoLeader", "resolved").await;
    let mut alerts = webhook.alerts();
    // The leader may have been killed before it recorded that delivery.
    alerts.retain(|alert| alert["labels"]["alertname"] != "WebhookTest");
    assert_eq!(alerts.len(), 4, "{alerts:#?}");
}

#[tokio::test]
async fn the_only_server_reports_its_full_disk_in_soak() {
    let mut network = Network::start();
    let (mut host, webhook) = (network.host_with_disk("amber", 256 << 20), webhook());
    host.serve(&["--alert-webhook", &webhook.url]).await;
    let filler = host.dir().join("filler");
    std::fs::write(&filler, vec![1; 256 << 20]).unwrap_err();
    webhook.wait_for("DiskFull", "firing").await;
    std::fs::remove_file(filler).unwrap();
    webhook.wait_for("DiskFull", "resolved").await;
}
