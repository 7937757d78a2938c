//! `fermyon:spin-cron@2.0.0`. The cluster keeps the time, and each tick arrives as the delivery of a Queue.
//!
//! Specification: <https://github.com/spinframework/spin-trigger-cron>

use std::time::SystemTime;

use http::{Response, StatusCode};
use naru_wasm_engine::{Lease, ModuleKind};
use wasmtime::component::{ComponentType, Lift, Lower};
use wasmtime_wasi_http::WasiBody;

use super::{
    exchange::full,
    failure::{RequestError, RequestReport},
};

#[derive(ComponentType, Lower)]
#[component(record)]
struct Metadata {
    /// The time of the call, in seconds since 1970.
    timestamp: u64,
}

#[derive(Debug, ComponentType, Lift)]
#[component(variant)]
#[allow(dead_code, reason = "guests make the values, and we only print them")]
enum CronError {
    #[component(name = "other")]
    Other(String),
}

/// Responds with 204, or with 500 if the guest returns an error.
pub async fn call(lease: &mut Lease, report: &RequestReport) -> wasmtime::Result<Response<WasiBody>> {
    let timestamp = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let (result,): (Result<(), CronError>,) = lease.call(ModuleKind::Cron, (Metadata { timestamp },)).await?;
    match result {
        Ok(()) => Ok(Response::builder().status(StatusCode::NO_CONTENT).body(full(""))?),
        Err(error) => Ok(report.fail(&RequestError::ErrorCode(&error))),
    }
}
