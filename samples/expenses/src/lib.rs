//! Adds up the expenses in uploaded CSV files, which are called statements.
//!
//! The page in `public` calls [`api`]. Queues and schedules call [`jobs`]. An instance keeps no state, so any number
//! of replicas can run.

mod api;
mod csv;
mod database;
mod files;
mod jobs;
mod response;

use anyhow::Result;
use spin_sdk::http::{Request, StatusCode};

use crate::response::{Response, no_content, text};

#[spin_sdk::http_service]
async fn handle(request: Request) -> Response {
    route(request).await.unwrap_or_else(|error| {
        // The cause is for `naru logs`, not for clients. After this status, a message or a tick is delivered again.
        eprintln!("{error:#}");
        text(StatusCode::INTERNAL_SERVER_ERROR, "Something went wrong. Please try again.")
    })
}

async fn route(request: Request) -> Result<Response> {
    let (head, body) = request.into_parts();
    let segments: Vec<_> = head.uri.path().split('/').skip(1).collect();
    match (head.method.as_str(), segments.as_slice()) {
        ("GET", ["api", "overview"]) => api::overview().await,
        ("PUT", ["api", "statements", name]) => api::upload(name, body).await,
        ("GET", ["api", "statements", name]) => api::download(name).await,
        ("DELETE", ["api", "statements", name]) => api::delete(name).await,
        // Naru refuses paths below /.naru/ to clients.
        ("POST", [".naru", "queues", "imports"]) => jobs::import(body).await.map(|()| no_content()),
        ("POST", [".naru", "schedules", "cleanup"]) => jobs::clean_up().await.map(|()| no_content()),
        _ => Ok(text(StatusCode::NOT_FOUND, "Not found.")),
    }
}
