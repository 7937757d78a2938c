//! Control planes of several members, each on a [`Host`] of its own.

use serde_json::{Value, json};

use crate::{
    api::Api,
    eventually,
    hosts::{Host, Network},
};

/// The members of [`three_members`].
pub const NAMES: [&str; 3] = ["amber", "birch", "cedar"];
/// The URL path of the ConfigMaps that tests use to probe the API.
pub const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// A control plane of three members.
pub async fn three_members() -> (Network, [Host; 3]) {
    let mut network = Network::start();
    let mut hosts = NAMES.map(|name| network.host(name));
    let [first, others @ ..] = &mut hosts;
    first.serve(&[]).await;
    let (url, token) = (first.url(), first.token("member"));
    for host in others {
        host.join_as_member(&url, &token).await;
    }
    leader(&hosts[0], 3).await;
    (network, hosts)
}

/// The member rows of `naru member ls`, in lower case, whether or not there is a leader.
pub fn members(queried: &Host) -> Result<Vec<String>, String> {
    let response = queried.naru(&["member", "ls"]);
    let text = response.stdout.to_lowercase();
    let lines = text.lines().filter(|line| line.contains("10.0.")).map(str::to_owned).collect();
    if response.code == 0 || response.stderr.contains("no leader") { Ok(lines) } else { Err(response.stderr) }
}

/// Waits until there are this many members, all voters, and one of them is the leader. Returns the leader's line.
pub async fn leader(queried: &Host, voters: usize) -> String {
    eventually(&format!("{} knows {voters} voters and their leader", queried.name), async || {
        let lines = members(queried)?;
        let may_vote = lines.len() == voters && !lines.iter().any(|line| line.contains("learner"));
        let leaders: Vec<_> = lines.iter().filter(|line| line.contains("leader")).collect();
        if may_vote && leaders.len() == 1 { Ok(leaders[0].clone()) } else { Err(lines.join("\n")) }
    })
    .await
}

/// Waits as [`leader`] does, and returns the leader's index in `hosts`, which are all voters.
pub async fn leader_among(hosts: &[Host]) -> usize {
    let line = leader(&hosts[0], hosts.len()).await;
    let is_leader = |host: &Host| line.contains(&format!("{}:", host.address));
    hosts.iter().position(is_leader).expect("a member leads")
}

pub fn config_map(name: &str) -> Value {
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name, "labels": { "app": "test" } } })
}

/// Creates a ConfigMap, unless an earlier request that got no response has done so.
pub async fn create(api: &Api, name: &str) -> Result<(), String> {
    let reply = api.post(CONFIG_MAPS, &config_map(name)).await;
    if [201, 409].contains(&reply.status) { Ok(()) } else { Err(reply.json().to_string()) }
}
