//! `naru host rm`. Hosts with volumes, and dead ones, are in [`super::second_month`].

use naru_tests::{
    applications::assert_matches,
    eventually,
    hosts::Host,
    members::{leader_among, three_members},
    prepared, sample,
};

use super::{
    several_hosts::nodes_are_ready,
    team::{User, stays_up, visit},
};

const VOLUME: &str = "
apiVersion: v1
kind: PersistentVolume
metadata: {name: archive}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /srv}
  nodeAffinity: {required: {nodeSelectorTerms: [matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [HOST]}]]}}
";

#[tokio::test]
async fn the_leader_with_an_only_replica_leaves_without_a_failed_request() {
    let (_network, mut hosts) = three_members().await;
    let leader = leader_among(&hosts).await;
    hosts.swap(0, leader);
    let [old, heir, _] = &mut hosts;
    let (admin, kubectl) = (User::admin(old), heir.kubectl());
    // As the systemd unit does it. Unlike that of a token, this certificate is not bound to the node's key.
    let mut as_node = old.node_arguments("", "");
    let bootstrap = old.dir().join("server/bootstrap-kubeconfig");
    as_node.splice(1..5, [format!("--bootstrap-kubeconfig={}", bootstrap.display())]);
    prepared::restore_modules(&old.dir().join("node"));
    old.start(&as_node);
    nodes_are_ready(&kubectl, 1).await;
    admin.naru(&format!("deploy '{}' --host hello.test --replicas 1", sample("hello").display())).ok();
    admin.naru("kv put visits 7").ok();

    let remove = format!("host rm {}", old.name);
    kubectl.apply(&VOLUME.replace("HOST", &old.name));
    assert_matches(
        &admin.naru(&remove).refused(),
        "*only copy of the retained volume archive*no other node*",
    );
    kubectl.run(&["delete", "pv", "archive"]).ok();
    prepared::save_modules(&old.dir().join("node"));
    heir.join_as_node(&heir.url(), &heir.token("node"));
    let request = |gateway| visit(gateway, "http://hello.test", "");
    eventually("the second node serves", async || request(heir.address)).await;
    survives_one_failure(&admin, 2).await;

    let removed = stays_up(&[heir.address], request, || admin.naru(&remove).ok());
    assert_matches(&removed, "removed *; the cluster survives no failure*");
    stops_by_itself(old).await;
    assert!(!admin.naru("host ls").ok().contains(&old.name));
    assert_eq!(admin.naru("kv get visits").ok().trim(), "7");
    request(heir.address).unwrap();
}

/// Waits until this many nodes are ready, and three servers vote.
pub async fn survives_one_failure(admin: &User, nodes: usize) {
    eventually("the hosts are ready", async || {
        let listed = admin.naru("host ls");
        let is_ready = listed.stdout.matches("  ready ").count() == nodes
            && listed.stdout.contains("survives the failure of 1 host");
        if is_ready { Ok(()) } else { Err(listed.stdout + &listed.stderr) }
    })
    .await;
}

/// Waits until no process of Naru is left on a removed host.
pub async fn stops_by_itself(host: &Host) {
    eventually("the removed host stops", async || {
        let mut running = host.processes();
        running.retain(|(_, line)| {
            line.iter().any(|word| ["server", "node", "runtime"].contains(&word.as_str()))
        });
        if running.is_empty() { Ok(()) } else { Err(format!("{running:?}")) }
    })
    .await;
    let said = std::fs::read_to_string(host.dir().join("node.out")).unwrap() + &host.log("node");
    assert!(said.contains("this host was removed from the cluster"), "{said}");
}
