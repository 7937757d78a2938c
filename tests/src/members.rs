//! Control planes of several members, each on a [`Machine`] of its own.

use serde_json::{Value, json};

use crate::{
    api::Api,
    eventually,
    machines::{Machine, Network},
};

/// The members of [`three_members`].
pub const NAMES: [&str; 3] = ["amber", "birch", "cedar"];
/// The path of the ConfigMaps with which tests try out whether requests work.
pub const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// A control plane of three members.
pub async fn three_members() -> (Network, [Machine; 3]) {
    let mut network = Network::start();
    let mut machines = NAMES.map(|name| network.machine(name));
    let [first, others @ ..] = &mut machines;
    first.serve(&[]).await;
    let (url, token) = (first.url(), first.token("member"));
    for machine in others {
        machine.join_as_member(&url, &token).await;
    }
    leader(&machines[0], 3).await;
    (network, machines)
}

/// The lines of `naru member ls` about members, in lower case.
pub fn members(asked: &Machine) -> Result<Vec<String>, String> {
    let answer = asked.naru(&["member", "ls"]);
    let text = answer.stdout.to_lowercase();
    let lines = text.lines().filter(|line| line.contains("10.0.")).map(str::to_owned).collect();
    if answer.code == 0 { Ok(lines) } else { Err(answer.stderr) }
}

/// Waits until there are this many members, all voters, and one of them is the leader. Returns the leader's line.
pub async fn leader(asked: &Machine, voters: usize) -> String {
    eventually(&format!("{} knows {voters} voters and their leader", asked.name), async || {
        let lines = members(asked)?;
        let may_vote = lines.len() == voters && !lines.iter().any(|line| line.contains("learner"));
        let leaders: Vec<_> = lines.iter().filter(|line| line.contains("leader")).collect();
        if may_vote && leaders.len() == 1 { Ok(leaders[0].clone()) } else { Err(lines.join("\n")) }
    })
    .await
}

/// Waits as [`leader`] does, and returns the leader's index in `machines`, which are all voters.
pub async fn leader_among(machines: &[Machine]) -> usize {
    let line = leader(&machines[0], machines.len()).await;
    let is_leader = |machine: &Machine| line.contains(&format!("{}:", machine.address));
    machines.iter().position(is_leader).expect("a member leads")
}

pub fn config_map(name: &str) -> Value {
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name, "labels": { "app": "test" } } })
}

/// Creates a ConfigMap, unless an earlier request that got no response has done so.
pub async fn create(api: &Api, name: &str) -> Result<(), String> {
    let reply = api.post(CONFIG_MAPS, &config_map(name)).await;
    if [201, 409].contains(&reply.status) { Ok(()) } else { Err(reply.json().to_string()) }
}
