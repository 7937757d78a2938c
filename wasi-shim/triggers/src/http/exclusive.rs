//! Serves a request with an instance that has no other one: WASI 0.2, and Spin's first ABI.
//!
//! The guest is polled by the future that waits for its response, and then by the response's body (see `guest_task`).

use std::{
    future::poll_fn,
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use futures::FutureExt as _;
use http::{Request, Response};
use naru_wasm_engine::{HttpBody, Lease, Metered, ModuleKind, NoInstance};
use tokio::sync::oneshot;
use wasmtime_wasi_http::{
    WasiBody,
    p2::{
        bindings::http::types::Scheme,
        body::{HostOutgoingBody, StreamContext},
    },
};

use super::{
    client::InFlight,
    exchange, first_abi,
    guest_task::GuestTask,
    response_body::{BodyWriter as _, ResponseBody},
};

type Respond = oneshot::Sender<Response<WasiBody>>;

/// `source` is an index into the container's sources.
pub async fn serve(
    in_flight: InFlight,
    source: usize,
    request: Request<HttpBody>,
) -> Result<Response<HttpBody>, NoInstance> {
    let client = in_flight.0.clone();
    let lease = client.container.sources[source].lease().await?;
    let (respond, mut response) = oneshot::channel();
    let run = lease.run();
    let guest = run_guest(in_flight, source, lease, request, respond);
    let mut task = GuestTask::new(Metered::new(run, Box::pin(guest)), client);
    let response = poll_fn(|context| {
        task.poll(context);
        response.poll_unpin(context)
    });
    Ok(response.await.map_or_else(|_| exchange::failed(), |response| ResponseBody::response(response, task)))
}

/// Runs the guest until it is finished or killed.
async fn run_guest(
    in_flight: InFlight,
    source: usize,
    mut lease: Lease,
    request: Request<HttpBody>,
    respond: Respond,
) {
    let container = &in_flight.0.container;
    let source = &container.sources[source];
    let (method, uri) = (request.method().clone(), request.uri().clone());
    let mut respond = Some(respond);
    let result = tokio::select! {
        biased;
        result = call(&mut lease, source.kind, request, &mut respond) => result,
        () = container.killed.cancelled() => return cut_off_bodies(&mut lease),
    };
    match result {
        Ok(()) => source.release(lease),
        // Log the error before dropping the instance and `respond`. Dropping them responds to the client, which may then
        // read the log.
        Err(error) => {
            container.report(&format!("{method} {}", uri.path()), &error);
            cut_off_bodies(&mut lease);
        }
    }
}

/// Returns when the guest has returned. The response may have been sent before, and its body may still be read. Takes
/// `respond` once there is a response, or the guest becomes responsible for sending one.
async fn call(
    lease: &mut Lease,
    kind: ModuleKind,
    request: Request<HttpBody>,
    respond: &mut Option<Respond>,
) -> wasmtime::Result<()> {
    if kind == ModuleKind::SpinHttp {
        let response = Box::pin(first_abi::call(lease, request)).await?;
        send(respond.take(), response);
        return Ok(());
    }
    let mut http = exchange::view(lease.store.data_mut());
    let request = http.new_incoming_request(Scheme::Http, request.map(exchange::into_guest))?;
    let has_responded = Arc::new(AtomicBool::new(false));
    let (respond, responded) = (respond.take(), has_responded.clone());
    let out = http.new_response_outparam_from_callback(move |response| {
        responded.store(true, Relaxed);
        send(respond, response.unwrap_or_else(exchange::error_code));
    })?;
    lease.call::<_, ()>(kind, (request, out)).await?;
    // The guest may have kept the `response-outparam`. The client would then wait as long as the instance exists.
    wasmtime::ensure!(has_responded.load(Relaxed), "the guest returned without a response");
    Ok(())
}

fn send(respond: Option<Respond>, response: Response<WasiBody>) {
    if let Some(respond) = respond {
        let _ = respond.send(response); // The client may be gone.
    }
}

/// Marks the bodies of a failed guest as incomplete. They would otherwise look complete to the client when the
/// instance is dropped.
fn cut_off_bodies(lease: &mut Lease) {
    for entry in lease.store.data_mut().table().iter_mut() {
        if let Some(body) = entry.downcast_mut::<HostOutgoingBody>() {
            let (nothing, _) = HostOutgoingBody::new(StreamContext::Response, None, 1, 1);
            mem::replace(body, nothing).abort();
        }
    }
}
