//! Outgoing wasi:http requests, 0.2 and 0.3. They are sent by the pod's network, or go to a component of the same
//! application, to a queue, or to the container's static files. The handshake of a WebSocket gets a connection of its own.
//!
//! Specification: <https://github.com/WebAssembly/WASI/tree/main/proposals/http>

mod cancellation;
mod error_code;
mod host_memory;
mod propagation; // Traces, and chains of calls.
mod queues; // `queue.naru.internal`.
mod response_body;

use std::{
    fmt::Display,
    mem,
    sync::{Arc, Weak},
    time::Duration,
};

use http::{Request, Response, Uri, uri::Authority};
use http_body_util::BodyExt;
use naru_connections::BodyWith;
use naru_records::{OpenSpan, Recording, method_name, truncated};
use naru_wasm_engine::{
    Capability, ConnectDeadline, ContainerContext, Environment, Guest, HANDSHAKE_MARKER, HttpBody,
    InputObserver, Linkers, NetworkError, RequestLives, RequestScope, SettingsError, WASI_02, WASI_03,
    WeighHandle,
};
use wasmtime::component::{Accessor, Resource};
use wasmtime_wasi_http::{
    Error, FieldMap, RequestOptions, WasiBody, WasiHttp, WasiHttpCtx, WasiHttpCtxView, WasiHttpHooks,
    p2::{
        self,
        bindings::http::{
            outgoing_handler::Host as _,
            types::{self as types02, HostIncomingRequest as _},
        },
        types::{HostFutureIncomingResponse, HostIncomingRequest, HostOutgoingRequest},
    },
    p3::{self, bindings::http::client::HostWithStore as _},
};

use self::{
    cancellation::cancellable,
    error_code::to_guest,
    host_memory::{CHUNK, CHUNKS_AHEAD},
    propagation::propagate,
    queues::Queues,
    response_body::ResponseBody,
};

/// How long a guest waits for a response, if it sets no timeout.
const FIRST_BYTE: Duration = Duration::from_mins(10);

/// The most bytes of a host and of a path in a span.
const MAX_URL_PART: usize = 256;

/// The host name of an application's own routes. It also stands for a URL without a host.
const SELF: &str = "self.alt";
/// The suffix of the host names of an application's components.
const SIBLING_SUFFIX: &str = ".spin.internal";
/// The host name of the container's static files.
const ASSETS_HOST: &str = "assets.naru.internal";

/// The types of wasi:http, and its client.
pub struct OutgoingHttp;

impl Capability for OutgoingHttp {
    type Container = Queues;
    type Instance = HttpState;
    const IMPORTS: &[&str] = &[];
    const WEIGH_HANDLE: Option<WeighHandle> = Some(host_memory::weight_of);

    fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
        let linker = &mut linkers.components;
        p2::bindings::http::types::add_to_linker::<_, WasiHttp>(linker, &Default::default(), Self::view)?;
        linker
            .instance(&format!("wasi:http/types@{WASI_02}"))?
            .func_wrap("[method]incoming-request.headers", |mut store, (request,)| {
                Ok((incoming_headers(store.data_mut(), request)?,))
            })?;
        linker.instance(&format!("wasi:http/outgoing-handler@{WASI_02}"))?.func_wrap(
            "handle",
            |mut store, (request, options)| {
                Ok((RequestScope::of(&mut store).call(|| Self::handle(store.data_mut(), request, options))?,))
            },
        )?;
        if linkers.is_concurrent {
            p3::bindings::http::types::add_to_linker::<_, WasiHttp>(linker, Self::view)?;
            linker
                .instance(&format!("wasi:http/client@{WASI_03}"))?
                .func_wrap_concurrent("send", |accessor, (request,)| Box::pin(send_03(accessor, request)))?;
        }
        propagation::link(linker)
    }

    fn configure(_: &Arc<ContainerContext>) -> Result<Queues, SettingsError> {
        Ok(Queues::default())
    }

    fn instantiate(_: &Arc<Queues>, environment: &Arc<Environment>) -> HttpState {
        HttpState {
            context: WasiHttpCtx::new(),
            sender: Sender { environment: environment.clone(), inputs: None, lives: RequestLives::default() },
        }
    }
}

pub struct HttpState {
    context: WasiHttpCtx,
    sender: Sender,
}

struct Sender {
    environment: Arc<Environment>,
    /// Set for WASI 0.3, whose guests read a body without calling the host.
    inputs: Option<InputObserver>,
    /// The requests for which the guest makes its next call.
    lives: RequestLives,
}

type Completion = Box<dyn Future<Output = Result<(), Error>> + Send>;

impl OutgoingHttp {
    /// The state that wasmtime's functions of wasi:http work on.
    pub fn view(guest: &mut Guest) -> WasiHttpCtxView<'_> {
        let (state, table) = guest.state_and_table::<Self>();
        WasiHttpCtxView { hooks: &mut state.sender, table, ctx: &mut state.context }
    }

    /// `wasi:http/outgoing-handler#handle` of WASI 0.2.
    pub fn handle(
        guest: &mut Guest,
        request: Resource<HostOutgoingRequest>,
        options: Option<Resource<types02::RequestOptions>>,
    ) -> wasmtime::Result<Result<Resource<HostFutureIncomingResponse>, types02::ErrorCode>> {
        if guest.environment().application.get().is_some() {
            guest.table().get_mut(&request)?.authority.get_or_insert_with(|| SELF.into());
        }
        guest.state::<Self>().sender.lives = guest.lives.clone();
        match Self::view(guest).handle(request, options) {
            Ok(response) => Ok(Ok(response)),
            Err(error) => error.downcast().map(Err),
        }
    }
}

/// The headers of a request in WASI 0.2. wasmtime traps if a guest drops the request before them, but deployed guests may rely
/// on hosts that allow it.
fn incoming_headers(
    guest: &mut Guest,
    request: Resource<HostIncomingRequest>,
) -> wasmtime::Result<Resource<FieldMap>> {
    let mut http = OutgoingHttp::view(guest);
    let child = http.headers(request)?;
    let headers = http.table.delete(child)?;
    Ok(http.table.push(headers)?)
}

async fn send_03(
    accessor: &Accessor<Guest>,
    request: Resource<p3::Request>,
) -> wasmtime::Result<(Result<Resource<p3::Response>, p3::bindings::http::types::ErrorCode>,)> {
    let scope = accessor.with(|mut store| {
        let guest = store.get();
        let inputs = guest.input_observer();
        guest.state::<OutgoingHttp>().sender.inputs = Some(inputs);
        guest.state::<OutgoingHttp>().sender.lives = guest.lives.clone();
        if guest.environment().application.get().is_some() {
            guest.table().get_mut(&request)?.authority.get_or_insert(Authority::from_static(SELF));
        }
        wasmtime::error::Ok(RequestScope::of(&mut store))
    })?;
    let http = accessor.with_getter::<WasiHttp>(OutgoingHttp::view);
    let sent = scope.run(WasiHttp::send(&http, request)).await;
    accessor.with(|mut store| store.get().record_input());
    match sent {
        Ok(response) => Ok((Ok(response),)),
        Err(error) => Ok((Err(error.downcast()?),)),
    }
}

/// Sends a guest's request. A failure is also written to the container's log, as the guest gets little more than a code.
pub async fn send_request(
    environment: &Arc<Environment>,
    scope: RequestScope,
    mut request: Request<HttpBody>,
) -> Result<Response<HttpBody>, NetworkError> {
    let uri = request.uri().clone();
    let depth = scope.0.as_ref().map_or(0, |record| record.depth()).saturating_add(1);
    let call = scope.0.clone().map(|record| begin_span(record, &request));
    let span = call.as_ref().map(|call| call.span.id);
    let host = uri.host().unwrap_or(SELF);
    let response = match propagate(environment, scope.call_context(), span, host, &mut request) {
        Ok(()) => route_counted(environment, depth, request).await,
        Err(error) => Err(error),
    };
    let response = response.inspect_err(|error| match error {
        NetworkError::LimitReached(text) => environment.log_once(text),
        _ => log_failure(environment, &uri, error),
    });
    match (call, response.as_ref().map(Response::status)) {
        (Some(mut call), Ok(status)) => {
            call.span.set("http.response.status_code", status.as_u16());
            call.end((status.as_u16() >= 400).then_some(status));
        }
        (Some(call), Err(error)) => call.end(Some(error)),
        (None, _) => {}
    }
    response
}

/// The span lasts until the response begins. It leaves out the URL's user and query, which may be secret.
fn begin_span(record: Arc<Recording>, request: &Request<HttpBody>) -> OpenSpan {
    let (method, uri) = (method_name(request.method()), request.uri());
    let host = truncated(uri.host().unwrap_or(SELF), MAX_URL_PART);
    let mut call = record.begin_call([method, host].join(" "));
    call.span.set("http.request.method", method);
    call.span.set("server.address", host.to_owned());
    call.span.set("url.path", truncated(uri.path(), MAX_URL_PART).to_owned());
    if let Some(port) = uri.port_u16() {
        call.span.set("server.port", port);
    }
    call
}

/// Leaves out the URL's user, path and query, which may be secret.
fn log_failure(environment: &Environment, uri: &Uri, reason: &dyn Display) {
    let (scheme, host) = (uri.scheme_str().unwrap_or("http"), uri.host().unwrap_or(SELF));
    let port = uri.port_u16().map(|port| format!(":{port}")).unwrap_or_default();
    environment.log_line(&format!("a request to {scheme}://{host}{port} failed: {reason}"));
}

/// As [`route`]. The request and its response count as memory of the container until the response's body is dropped.
async fn route_counted(
    environment: &Arc<Environment>,
    depth: u8,
    request: Request<HttpBody>,
) -> Result<Response<HttpBody>, NetworkError> {
    let hold = |bytes: u64| environment.memory.hold(bytes).ok_or(NetworkError::OUT_OF_MEMORY);
    let request_memory = hold(host_memory::weight_of_request(&request))?;
    let response = route(environment, depth, request).await?;
    let response_memory = hold(host_memory::weight_of_response(&response))?;
    Ok(response.map(|body| BodyWith::new(body, (request_memory, response_memory)).boxed_unsync()))
}

/// Sends a request, if the guest's lists of allowed hosts permit that. Within an application, `NAME.spin.internal` is a
/// component, and `self.alt` or no host means its routes. Such requests never reach the network, and have this `depth`.
async fn route(
    environment: &Arc<Environment>,
    depth: u8,
    mut request: Request<HttpBody>,
) -> Result<Response<HttpBody>, NetworkError> {
    let host = request.uri().host().unwrap_or_default().trim_end_matches('.');
    if host.eq_ignore_ascii_case(ASSETS_HOST) {
        // The files are the guest's own, so no list of allowed hosts applies.
        let assets = environment.assets.get().and_then(Weak::upgrade);
        let assets = assets.ok_or_else(|| {
            NetworkError::NoSuchName(format!("{ASSETS_HOST}, because the image has no static files"))
        })?;
        let (head, _) = request.into_parts();
        return Ok(assets.fetch(head).await);
    }
    if host.eq_ignore_ascii_case(queues::HOST) {
        environment.egress.check_uri(request.uri())?;
        // Boxed, so that all other requests stay small.
        return Box::pin(environment.container_state::<OutgoingHttp>().handle(environment, request)).await;
    }
    if let Some(application) = environment.application.get().and_then(Weak::upgrade) {
        let host = request.uri().host().unwrap_or_default().to_ascii_lowercase();
        if let Some(component) = host.strip_suffix(SIBLING_SUFFIX) {
            environment.egress.check_local(Some(request.uri()))?;
            return application.call(Some(component), depth, request).await;
        }
        if matches!(host.as_str(), "" | "self" | SELF) {
            environment.egress.check_local(None)?;
            let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
            let uri = Uri::builder().scheme("http").authority(SELF).path_and_query(path).build();
            *request.uri_mut() = uri.map_err(|error| NetworkError::Other(error.to_string()))?;
            return application.call(None, depth, request).await;
        }
    }
    if request.headers().contains_key(HANDSHAKE_MARKER) {
        let client = environment.websockets.get().and_then(Weak::upgrade);
        let unavailable = || NetworkError::Other("only a handler of HTTP can open a WebSocket".into());
        return client.ok_or_else(unavailable)?.open(&environment.egress, request).await;
    }
    environment.egress.send(request).await
}

impl WasiHttpHooks for Sender {
    fn p2_outgoing_body_buffer_chunks(&mut self) -> usize {
        CHUNKS_AHEAD
    }

    fn p2_outgoing_body_chunk_size(&mut self) -> usize {
        CHUNK
    }

    fn send_request(
        &mut self,
        mut request: Request<WasiBody>,
        options: Option<RequestOptions>,
        _written: Completion,
    ) -> Box<dyn Future<Output = Result<(Response<WasiBody>, Completion), Error>> + Send> {
        let (environment, inputs, scope) =
            (self.environment.clone(), self.inputs.clone(), RequestScope::current());
        let cancellation = Box::pin(mem::take(&mut self.lives).cancellation(request.method()));
        Box::new(cancellable(cancellation, async move {
            let RequestOptions { connect_timeout, first_byte_timeout, between_bytes_timeout } =
                options.unwrap_or_default();
            if let Some(timeout) = connect_timeout {
                request.extensions_mut().insert(ConnectDeadline::after(timeout));
            }
            let limit = first_byte_timeout.unwrap_or(FIRST_BYTE);
            let uri = request.uri().clone();
            let sent = send_request(&environment, scope, request.map(from_guest));
            let Ok(response) = tokio::time::timeout(limit, sent).await else {
                log_failure(&environment, &uri, &format_args!("no response within {limit:?}"));
                return Err(Error::HttpResponseTimeout);
            };
            let mut response = response.map_err(|error| to_guest(&error))?;
            if let Some(inputs) = inputs {
                response = response.map(|body| inputs.observe(body));
            }
            let log = Box::new(move |reason: &dyn Display| log_failure(&environment, &uri, reason));
            let response =
                response.map(|body| ResponseBody::new(body, between_bytes_timeout, log).boxed_unsync());
            Ok((response, Box::new(async { Ok(()) }) as Completion))
        }))
    }
}

/// Converts a body that a guest writes.
fn from_guest(body: WasiBody) -> HttpBody {
    body.map_err(|error| NetworkError::Other(error.to_string())).boxed_unsync()
}
