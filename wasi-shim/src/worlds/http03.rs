//! `wasi:http/service` 0.3. Calls the async function `handler` once per request. Tasks that it has spawned continue
//! until the response is complete.

use std::future::poll_fn;

use http::{
    Request, header,
    uri::{Authority, Scheme},
};
use wasmtime::{Store, component::InstancePre};
use wasmtime_wasi_http::{
    FieldMap, WasiBody, WasiHttpHooks, WasiHttpView,
    p3::{
        self,
        bindings::{Service, ServicePre},
    },
};

use crate::{
    guest::Guest,
    serve::{GuestError, Respond},
};

pub struct Http03(ServicePre<Guest>);

impl Http03 {
    pub fn new(linked: InstancePre<Guest>) -> wasmtime::Result<Self> {
        ServicePre::new(linked).map(Self)
    }

    pub async fn instantiate(&self, store: &mut Store<Guest>) -> wasmtime::Result<Service> {
        self.0.instantiate_async(store).await
    }
}

/// Returns when all tasks of the guest have finished, or only wait for events outside of the request.
pub async fn call(
    store: &mut Store<Guest>,
    service: &Service,
    request: Request<WasiBody>,
    respond: &mut Option<Respond>,
) -> wasmtime::Result<()> {
    let (request, received) = received(store.data_mut().http().hooks, request);
    let request = store.data_mut().http().table.push(request)?;
    store
        .run_concurrent(async |accessor| {
            let response = match service.wasi_http_handler().call_handle(accessor, request).await? {
                Ok(response) => Ok(accessor.with(|mut store| {
                    let response = store.get().http().table.delete(response)?;
                    response.into_http(&mut store, received)
                })?),
                Err(code) => Err(GuestError::Code(format!("{code:?}"))),
            };
            if let Some(respond) = respond.take() {
                respond.send(response);
            }
            poll_fn(|context| accessor.poll_no_interesting_tasks(context)).await;
            Ok(())
        })
        .await?
}

/// Converts the request for the guest. The future completes when the guest has received it.
fn received(
    hooks: &mut dyn WasiHttpHooks,
    request: Request<WasiBody>,
) -> (p3::Request, impl Future<Output = Result<(), wasmtime_wasi_http::Error>> + Send + 'static) {
    let (parts, body) = request.into_parts();
    let uri = parts.uri.into_parts();
    // In HTTP/1.1, the authority is in a header that guests cannot see, and there is no scheme.
    let host = parts.headers.get(header::HOST);
    let of_host = || Authority::try_from(host?.as_bytes()).ok();
    let authority = uri.authority.or_else(of_host);
    let scheme = uri.scheme.unwrap_or(Scheme::HTTP);
    let headers = FieldMap::new_immutable(hooks, parts.headers.clone());
    p3::Request::new(parts.method, Some(scheme), authority, uri.path_and_query, headers, None, body)
}
