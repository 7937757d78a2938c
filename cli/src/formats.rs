//! The formats of data directories. Each command checks them before it writes anything.

use std::path::Path;

use anyhow::Context as _;
use naru_files::format::Format;

use crate::node_dir;

/// The directory of a node agent, with the volumes and records of its pods.
pub const NODE: Format = Format { version: 2, marker: "pods" };
/// The directory of a runtime, with its images and containers.
pub const RUNTIME: Format = Format { version: 2, marker: "runtime.lock" };

pub fn check_server(cluster_dir: &Path) -> anyhow::Result<()> {
    Ok(naru_store::check_format(&cluster_dir.join("server/store"))?)
}

pub fn check_node(dir: &Path) -> anyhow::Result<()> {
    NODE.check(dir)?;
    Ok(RUNTIME.check(&dir.join("runtime"))?)
}

/// Checks the server and all nodes in the directory of `naru up`.
pub fn check_cluster(cluster_dir: &Path) -> anyhow::Result<()> {
    check_server(cluster_dir)?;
    node_dir::all(cluster_dir).iter().try_for_each(|dir| check_node(dir))
}

/// Creates a data directory with this format, unless it exists. Refuses one with another format.
pub fn create(dir: &Path, format: Format) -> anyhow::Result<()> {
    format.check(dir)?;
    naru_files::data_dir::create(dir)
        .and_then(|()| format.record(dir))
        .with_context(|| format!("cannot use the data directory {}", dir.display()))
}
