//! Counts visits in the default key-value store, which all replicas share. Built with Spin's SDK.

use spin_sdk::{
    experimental::wasi::keyvalue::{atomics, store},
    http::{Request, StatusCode},
};

#[spin_sdk::http_service]
async fn handle(_request: Request) -> (StatusCode, String) {
    let pod = std::env::var("POD_NAME").unwrap_or_else(|_| "WebAssembly".into());
    // An increment is atomic. With `get` and `set`, concurrent visits would be lost.
    match store::open("default").and_then(|bucket| atomics::increment(&bucket, "visits", 1)) {
        Ok(visits) => (StatusCode::OK, format!("Visit number {visits}, served by {pod}\n")),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("cannot count the visit: {error}\n")),
    }
}
