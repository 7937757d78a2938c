//! Drives the meter of tenants' usage: reads their containers' CPU time, and leaves unstored usage to the next process.
//!
//! The file exists only while no runtime runs. So a crash loses what the control plane has not fetched, but never repeats what
//! it has. Not here: a container's last reading, which comes with its exit.

use std::{convert::Infallible, fs, io, path::Path, time::Duration};

use futures::future::join_all;
use naru_clock::Clock;
use naru_files::durable::{self, Flush};
use naru_model::usage::Hour;
use naru_telemetry::{Telemetry, UnstoredUsage};
use tokio::{task::spawn_blocking, time::timeout};

use super::pods::Pods;

const FILE: &str = "unstored-usage.json";
const INTERVAL: Duration = Duration::from_secs(10);
/// The time limit for the last readings, and then that for the file.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Continues with the usage that the last process has left.
pub(super) async fn open(telemetry: &Telemetry, data_dir: &Path) {
    let path = data_dir.join(FILE);
    match spawn_blocking(move || take_file(&path)).await.unwrap_or_else(|error| Err(error.into())) {
        Ok(unstored) => telemetry.meter().resume(unstored),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => tracing::warn!(%error, "the tenants' usage from just before the restart is lost"),
    }
}

pub(super) async fn keep_metering(pods: &Pods) -> Infallible {
    loop {
        read_cpu_time(pods).await;
        sweep(pods);
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Saves the unstored usage for the next process.
pub(super) async fn close(pods: &Pods, data_dir: &Path) {
    let _ = timeout(CLOSE_TIMEOUT, read_cpu_time(pods)).await;
    sweep(pods);
    let Some(unstored) = pods.network.telemetry().meter().take_unstored() else { return };
    let path = data_dir.join(FILE);
    let write = move || durable::replace(&path, serde_json::to_vec(&unstored)?, 0o600, Flush::ToDisk);
    let written = async { timeout(CLOSE_TIMEOUT, spawn_blocking(write)).await?? };
    if let Err(error) = written.await {
        tracing::warn!(%error, "the tenants' latest usage may be lost");
    }
}

async fn read_cpu_time(pods: &Pods) {
    let containers = pods.containers();
    let metered =
        containers.iter().filter_map(|container| Some((container.cpu_meter.as_ref()?, container.running()?)));
    let mut readings = Vec::new();
    for (meter, running) in metered {
        readings.push(async move { meter.record(running.usage().await.cpu_time) });
    }
    join_all(readings).await;
}

fn sweep(pods: &Pods) {
    pods.network.telemetry().meter().sweep(Hour::of_millis(Clock::system().now()));
}

/// Reads the file, and removes it for good before its content is used.
fn take_file(path: &Path) -> io::Result<UnstoredUsage> {
    let json = fs::read(path)?;
    fs::remove_file(path)?;
    durable::flush_parent(path)?;
    Ok(serde_json::from_slice(&json)?)
}
