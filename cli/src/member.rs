//! `naru member`: the members of the control plane, and how a host becomes one.

use std::{
    net::{IpAddr, UdpSocket},
    path::Path,
};

use anyhow::{Context as _, bail};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use http::Request;
use naru_access::auth::JoinAttempt;
use naru_files::durable;
use naru_plane::{Candidate, Welcome};
use naru_store::{Encryptor, MemberStatus, Role, Store};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    args::{MemberArgs, MemberCommand, OutputFormat},
    cluster, join, output, state_file, token,
};

/// The control plane's subdirectory of the data directory.
const SERVER_DIR: &str = "server";
/// The file in the data directory with the [`JoinAttempt`], until the host has joined.
const ATTEMPT_FILE: &str = "join-attempt";
const PATH: &str = "/naru/v1/members";

pub async fn run(args: MemberArgs) -> anyhow::Result<()> {
    let cluster = cluster::running(args.kubeconfig.as_deref()).await?.without_retries()?;
    match args.command {
        MemberCommand::Ls { output: format } => {
            let members = list(&cluster.client).await?;
            match format {
                OutputFormat::Table => output::say(table(&members))?,
                OutputFormat::Json => output::say(format_args!("{:#}", to_json(&members)))?,
            }
            leader(&members).map(drop).context(
                "the control plane has no leader: more than half of the voters must reach each other; start those \
                 that are away",
            )
        }
        MemberCommand::Add => token::print_member_command(&cluster).await,
        MemberCommand::Rm { name } => {
            let request = Request::delete(format!("{PATH}/{name}")).body(Vec::new())?;
            cluster.client.request::<Value>(request).await?;
            output::say(format_args!("removed {name}; its host can join again with another --data-dir"))
        }
    }
}

/// Warns of each server with a fault. Prints nothing for a user who may not list the members.
pub async fn warn_of_problems(client: &kube::Client) {
    for warning in list(client).await.iter().flat_map(|members| warnings(members)) {
        eprintln!("naru: warning: {}", output::printable(&warning, &[]));
    }
}

fn warnings(members: &[MemberStatus]) -> Vec<String> {
    // Only a leader is in contact with all members.
    let has_leader = leader(members).is_some();
    let mut warnings = Vec::new();
    for MemberStatus { name, is_reachable, problems, .. } in members {
        warnings.extend(problems.iter().map(|problem| format!("the server {name} {problem}")));
        if has_leader && !is_reachable {
            warnings.push(format!("the server {name} does not respond to the leader"));
        }
    }
    warnings
}

async fn list(client: &kube::Client) -> anyhow::Result<Vec<MemberStatus>> {
    Ok(client.request::<Members>(Request::get(PATH).body(Vec::new())?).await?.items)
}

#[derive(Deserialize)]
struct Members {
    items: Vec<MemberStatus>,
}

fn leader(members: &[MemberStatus]) -> Option<&str> {
    members.iter().find(|member| member.role == Role::Leader).map(|member| member.name.as_str())
}

fn role(member: &MemberStatus) -> &'static str {
    match member.role {
        Role::Leader => "leader",
        Role::Voter => "voter",
        Role::Learner => "learner",
    }
}

fn table(members: &[MemberStatus]) -> String {
    let mut lines = vec![row("NAME", "ADDRESS", "ROLE", "REACHABLE")];
    lines.extend(members.iter().map(|member| {
        let address = if member.address.is_empty() { "-" } else { &member.address };
        row(&member.name, address, role(member), if member.is_reachable { "yes" } else { "no" })
    }));
    lines.join("\n")
}

fn to_json(members: &[MemberStatus]) -> Value {
    let to_json = |member: &MemberStatus| {
        let address = Some(&member.address).filter(|address| !address.is_empty());
        json!({ "name": member.name, "address": address, "role": role(member), "reachable": member.is_reachable })
    };
    json!({ "leader": leader(members), "members": members.iter().map(to_json).collect::<Vec<_>>() })
}

fn row(name: &str, address: &str, role: &str, reachable: &str) -> String {
    format!("{name:20}  {address:24}  {role:8}  {reachable}").trim_end().to_owned()
}

/// Makes this host a member of the control plane at `url`, with its data in `data_dir`. Does nothing if it already is
/// one.
pub async fn join(
    url: &str,
    token: Option<&str>,
    data_dir: &Path,
    mut candidate: Candidate,
) -> anyhow::Result<()> {
    let server_dir = data_dir.join(SERVER_DIR);
    let ca = std::fs::read_to_string(server_dir.join("pki/ca.crt")).ok().filter(|ca| !ca.is_empty());
    let Some(token) = token else {
        if ca.is_some() {
            return Ok(());
        }
        bail!("--join needs --token; `naru token create --for member` prints the whole command");
    };
    if let Some(ca) = ca {
        if join::is_of(token, &ca)? {
            return Ok(());
        }
        bail!(
            "{} has the data of another cluster than the token; choose another --data-dir",
            data_dir.display()
        );
    }
    let invitation = join::Invitation::accept(url, token).await?;
    candidate.attempt = attempt(data_dir)?;
    let request = Request::post(PATH).body(serde_json::to_vec(&candidate)?)?;
    let client = kube::Client::try_from(invitation.config()?)?;
    let welcome = client.request(request).await.map_err(join::explain_break);
    let welcome: Welcome = welcome.with_context(|| format!("cannot join the control plane at {url}"))?;
    let write = |path: &str, content: &str| -> anyhow::Result<()> {
        let is_below =
            Path::new(path).components().all(|part| matches!(part, std::path::Component::Normal(_)));
        anyhow::ensure!(is_below, "the server sent a file with the path {path:?}");
        let path = data_dir.join(path);
        durable::create_dirs(path.parent().unwrap_or(data_dir), 0o777)?;
        state_file::save(&path, std::str::from_utf8(&BASE64.decode(content)?)?)
    };
    // The id is written first and the CA certificate last: after an interruption, the next start either joins again or
    // finds all files.
    let (store, (host, port)) = (server_dir.join("store"), join::host_and_port(url)?);
    let introducer = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    durable::create_dirs(&store, 0o777)
        .and_then(|()| Store::prepare_join(&store, welcome.id))
        .and_then(|()| Store::record_introducer(&store, &introducer))
        .with_context(|| format!("cannot use the data directory {}", data_dir.display()))?;
    let is_ca = |path: &String| path.ends_with("/ca.crt");
    let (last, first): (Vec<_>, Vec<_>) = welcome.files.iter().partition(|(path, _)| is_ca(path));
    for (path, content) in first.into_iter().chain(last) {
        write(path, content)?;
    }
    Ok(std::fs::remove_file(data_dir.join(ATTEMPT_FILE))?)
}

/// The id of this join attempt: the one saved by an interrupted earlier start, or a new one.
fn attempt(data_dir: &Path) -> anyhow::Result<JoinAttempt> {
    let path = data_dir.join(ATTEMPT_FILE);
    let saved = std::fs::read_to_string(&path).ok().filter(|id| !id.is_empty());
    let attempt = saved.map_or_else(JoinAttempt::random, JoinAttempt);
    state_file::save(&path, &attempt.0)?;
    Ok(attempt)
}

/// Removes all other members from the Raft membership stored in `data_dir`.
pub async fn leave_others(data_dir: &Path, encryption: Option<&Path>) -> anyhow::Result<()> {
    let store = data_dir.join(SERVER_DIR).join("store");
    if !store.exists() {
        bail!("{} has no data of a control plane to go on with", data_dir.display());
    }
    let encryptor = encryption.map_or_else(|| Ok(Encryptor::default()), Encryptor::open);
    let left = Store::leave_others(&store, encryptor?).await?;
    naru_plane::forget_others(&data_dir.join(SERVER_DIR))?;
    match left {
        Some(old) => output::say(format_args!(
            "this server goes on alone: start it without --force-new-cluster from now on, and let the other members join again with \
             another --data-dir. The old data is in {}",
            old.display()
        )),
        None => output::say("this server is the only member already"),
    }
}

/// This host's source address on the route to `url`.
pub fn address_towards(url: &str) -> anyhow::Result<IpAddr> {
    let (host, port) = join::host_and_port(url)?;
    let socket = UdpSocket::bind((if host.contains(':') { "::" } else { "0.0.0.0" }, 0))?;
    // Sends nothing, but chooses a route.
    socket.connect((host.as_str(), port)).with_context(|| format!("there is no route to {host}"))?;
    Ok(socket.local_addr()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_in_json_names_the_leader() {
        let listed = |role| {
            let address = "10.0.0.1:6443".to_owned();
            to_json(&[MemberStatus {
                name: "amber".into(),
                address,
                role,
                is_reachable: true,
                problems: Vec::new(),
            }])
        };
        let member =
            json!({ "name": "amber", "address": "10.0.0.1:6443", "role": "leader", "reachable": true });
        assert_eq!(listed(Role::Leader), json!({ "leader": "amber", "members": [member] }));
        assert_eq!(listed(Role::Voter)["leader"], Value::Null);
    }
}
