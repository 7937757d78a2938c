//! `wasi:http/proxy` 0.2. Calls `incoming-handler` once per request.

use std::{
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use http::Request;
use wasmtime::{Store, component::InstancePre};
use wasmtime_wasi_http::{
    WasiBody, WasiHttpView,
    p2::{
        bindings::{Proxy, ProxyPre, http::types::Scheme},
        body::{HostOutgoingBody, StreamContext},
    },
};

use super::without_budget;
use crate::{
    guest::Guest,
    serve::{GuestError, Respond},
};

pub struct Http02(ProxyPre<Guest>);

impl Http02 {
    pub fn new(linked: InstancePre<Guest>) -> wasmtime::Result<Self> {
        ProxyPre::new(linked).map(Self)
    }

    pub async fn instantiate(&self, store: &mut Store<Guest>) -> wasmtime::Result<Proxy> {
        self.0.instantiate_async(store).await
    }
}

/// Returns when the guest has returned. The response may have been sent before, and its body may still be read.
///
/// # Errors
/// The guest trapped, exited, or returned without a response. The instance cannot be used again.
pub async fn call(
    store: &mut Store<Guest>,
    proxy: &Proxy,
    request: Request<WasiBody>,
    respond: &mut Option<Respond>,
) -> wasmtime::Result<()> {
    let mut http = store.data_mut().http();
    let request = http.new_incoming_request(Scheme::Http, request)?;
    let has_responded = Arc::new(AtomicBool::new(false));
    let (respond, responded) = (respond.take(), has_responded.clone());
    let out = http.new_response_outparam_from_callback(move |response| {
        responded.store(true, Relaxed);
        if let Some(respond) = respond {
            respond.send(response.map_err(|code| GuestError::Code(format!("{code:?}"))));
        }
    })?;
    without_budget(proxy.wasi_http_incoming_handler().call_handle(store, request, out)).await?;
    // The guest may have kept the `response-outparam`. The client would then wait as long as the instance exists.
    wasmtime::ensure!(has_responded.load(Relaxed), "the guest returned without a response");
    Ok(())
}

/// Marks the bodies of a failed guest as incomplete. They would otherwise look complete to the client when the
/// instance is dropped.
pub fn cut_off_bodies(store: &mut Store<Guest>) {
    for entry in store.data_mut().http().table.iter_mut() {
        if let Some(body) = entry.downcast_mut::<HostOutgoingBody>() {
            let (nothing, _) = HostOutgoingBody::new(StreamContext::Response, None, 1, 1);
            mem::replace(body, nothing).abort();
        }
    }
}
