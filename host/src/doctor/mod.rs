//! `naru doctor`: checks whether this host suits a cluster, and says what to do where it does not. Changes nothing.

mod alerts; // The webhook of a running cluster.
mod files; // The stores and small files of a stopped cluster.
mod finding; // The result of one check.
mod host; // The data directory, limits, seccomp and the clock.
mod linux; // What Linux containers need.
mod network;
mod other_hosts; // The TCP ports of servers and nodes.
mod ports;

use std::path::{Path, PathBuf};

use naru_client::cluster;
use naru_model::version::Build;

use crate::{data_lock, node_dir};
pub use finding::{Finding, Severity};

/// The data directory of the systemd units.
const SYSTEM_DIR: &str = "/var/lib/naru";

/// Runs all checks for the cluster in `data_dir`, by default that of this host. The clock is compared with the date of `build`.
pub async fn check(data_dir: Option<PathBuf>, build: &Build) -> anyhow::Result<Vec<Finding>> {
    let data_dir = std::path::absolute(data_dir.map_or_else(default_dir, Ok)?)?;
    let owner = data_lock::owner(&data_dir);
    let is_running = !matches!(owner, Ok(None));
    let problem = linux::mode_problem(&data_dir).await;
    let mut findings = vec![host::data_dir(&data_dir, owner)];
    findings.extend(host::disk(&data_dir));
    findings.extend(ports::check(&data_dir, is_running, problem.is_none()));
    if problem.is_none() {
        findings.push(network::routes(&data_dir));
        findings.extend(network::pod_paths().await);
    }
    findings.extend(other_hosts::check(&data_dir).await);
    findings.extend(linux::check(&data_dir, problem).await);
    findings.extend(host::limits());
    findings.push(host::seccomp());
    findings.push(host::clock(build).await);
    if is_running {
        findings.push(alerts::check(&data_dir).await);
    } else if data_lock::was_used(&data_dir) {
        findings.extend(files::check(&data_dir));
    }
    Ok(findings)
}

/// The directory of this host's cluster, or else that of the node of its systemd unit.
fn default_dir() -> anyhow::Result<PathBuf> {
    let dir = cluster::existing_data_dir()?;
    let has_nodes = |dir: &Path| !node_dir::all(dir).is_empty();
    let is_unused = !data_lock::was_used(&dir) && !has_nodes(&dir);
    Ok(if is_unused && has_nodes(Path::new(SYSTEM_DIR)) { SYSTEM_DIR.into() } else { dir })
}
