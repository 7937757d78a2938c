//! Serves a container's requests, from connections and from callers in this process.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

use http::{Request, Response, StatusCode};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use naru_connections::BodyWith;
use naru_records::{CALL_CHAIN, CallChain, DELIVERY_TOKEN, is_reserved_path, take_client_header};
use naru_wasm_engine::{
    Admission, Application, CallLoop, HttpBody, ModuleKind, NetworkError, NoInstance, RequestEnd,
    RequestEvent,
};
use naru_wasm_settings::{RequestLimits, Triggers};

use super::{
    assets::Assets,
    call_loops::CallLoops,
    client::{Caller, Client, Clients, InFlight, RequestCounter, is_first_request},
    connections::Connections,
    exchange::{full, has_authority},
    exclusive,
    failure::{RequestError, RequestReport, mark_outcome},
    internal_hosts,
    router::{self, Origin, Router, Target},
    shared::SharedInstances,
    slow_clients::{SlowClients, Upload},
    websocket::{GuestLink, InvalidHandshake, Sockets, mark_handshake},
};
use crate::lifecycle::Lifecycle;

pub struct HttpServer {
    pub container: Arc<Lifecycle>,
    pub clients: Arc<Clients>,
    pub requests: AtomicU64,
    pub connections: Connections,
    pub sockets: Arc<Sockets>,
    /// `None` for a plain component, which gets every request as it is.
    router: Option<Router>,
    assets: Option<Arc<Assets>>,
    loops: CallLoops,
    slow_clients: Arc<SlowClients>,
    /// One entry for each of the container's sources; `Some` for those of WASI 0.3.
    shared: Vec<Option<SharedInstances>>,
    /// The same for WebSockets. They share no instance with HTTP, so that a request's trap closes none of them.
    shared_by_sockets: Vec<Option<SharedInstances>>,
}

impl HttpServer {
    /// # Errors
    /// A user-facing message about an invalid route.
    pub fn new(
        container: &Arc<Lifecycle>,
        triggers: Option<&Triggers>,
        assets: Option<Arc<Assets>>,
    ) -> Result<Arc<Self>, String> {
        let source_of = |id: &str, has_kind: fn(ModuleKind) -> bool| {
            container.source_of(id, has_kind).expect("each trigger has a source")
        };
        let shared = |new: fn(RequestLimits) -> SharedInstances| -> Vec<_> {
            let kinds = container.sources.iter().map(|source| source.kind);
            kinds
                .map(|kind| (kind == ModuleKind::Http03).then(|| new(container.context.settings.requests)))
                .collect()
        };
        let server = Arc::new(Self {
            container: container.clone(),
            clients: Arc::default(),
            requests: AtomicU64::new(0),
            connections: Connections::new(&container.stopping),
            sockets: Sockets::new(&container.context),
            router: triggers.map(|triggers| Router::new(triggers, source_of)).transpose()?,
            assets,
            loops: CallLoops::default(),
            slow_clients: SlowClients::new(container.clone()),
            shared: shared(SharedInstances::new),
            shared_by_sockets: shared(SharedInstances::for_sockets),
        });
        if triggers.is_some() {
            container.context.application.get_or_init(|| Arc::<Self>::downgrade(&server));
        }
        Ok(server)
    }

    /// Registers a source of requests.
    ///
    /// # Errors
    /// The container has exited.
    pub fn client(&self, caller: Caller) -> Result<Arc<Client>, NetworkError> {
        let refused = || NetworkError::Refused(self.container.context.name.clone());
        self.clients.add(&self.container, caller).ok_or_else(refused)
    }

    /// Serves one request. Errors are returned as responses, and are written to the container's log.
    pub async fn serve(&self, client: &Arc<Client>, mut request: Request<HttpBody>) -> Response<HttpBody> {
        let has_host = has_authority(&request);
        let tokens = &self.container.context.settings.gateway_tokens;
        let named = take_client_header(request.headers_mut(), tokens);
        let is_handshake = GuestLink::of(&request).is_some();
        let asset =
            self.assets.as_ref().filter(|_| !is_handshake).and_then(|assets| assets.resolve(&request));
        let target = match (asset, &self.router) {
            _ if !has_host => Target::Refused(StatusCode::BAD_REQUEST, "the request names no host"),
            _ if is_handshake && self.container.sources.is_empty() => {
                Target::Refused(StatusCode::NOT_FOUND, "a static site has no WebSockets")
            }
            (Some(resolution), _) => Target::Asset(resolution),
            (None, Some(_)) if internal_hosts::has_internal_url(&request) => Target::Refused(
                StatusCode::BAD_REQUEST,
                "hosts under spin.internal are only for calls between components",
            ),
            (None, Some(router)) => {
                internal_hosts::remove_forwarded(&mut request);
                let origin = Origin::new(&client.caller, named, request.headers());
                router.route(&mut request, origin)
            }
            (None, None) => Target::Component(0),
        };
        self.serve_with(client, target, request).await
    }

    /// Every request passes here, so this is where clients are kept from forging deliveries.
    async fn serve_with(
        &self,
        client: &Arc<Client>,
        mut target: Target,
        mut request: Request<HttpBody>,
    ) -> Response<HttpBody> {
        let link = mark_handshake(&mut request);
        if let Some(invalid) = request.extensions().get::<InvalidHandshake>() {
            let (status, text) = invalid.for_client();
            target = Target::Refused(status, text);
        }
        if !client.caller.is_delivery() {
            request.headers_mut().remove(DELIVERY_TOKEN);
            if is_reserved_path(request.uri().path()) {
                target = Target::Refused(StatusCode::NOT_FOUND, "paths below /.naru are only for queues");
            }
        }
        CallChain::remove_forged(
            request.headers_mut(),
            self.container.context.settings.call_chain_key.expose(),
        );
        self.requests.fetch_add(1, Relaxed);
        let (began, in_flight) = (Instant::now(), InFlight::new(client.clone(), &request));
        let (counter, record) = (in_flight.counter, in_flight.record.clone());
        let report = RequestReport::new(client.clone(), &request, record.as_ref());
        request.headers_mut().remove(CALL_CHAIN);
        let is_first_request = matches!(counter, RequestCounter::Probe) && is_first_request(&request);
        let chain = record.as_ref().map(|record| &record.call_context().chain);
        if let Some(Err(error)) = chain.map(|chain| self.loops.admit(chain, began)) {
            target = Target::Loop(error);
        } else if let Some(chain) = chain.filter(|chain| link.is_some() && chain.is_near_limit()) {
            // Such a chain would get an instance of its own, and there are few for sockets.
            target = Target::Loop(CallLoop::Handshake(chain.clone()));
        }
        let mut response = match target {
            Target::Loop(error) => {
                drop(in_flight);
                report.fail(&RequestError::Loop(&error))
            }
            Target::Asset(resolution) => {
                let assets = self.assets.as_ref().expect("they have resolved the request");
                let (head, _) = request.into_parts();
                let response = assets.respond(resolution, &head, true).await;
                response.map(|body| BodyWith::new(body, in_flight).boxed_unsync())
            }
            Target::Response(response) => {
                drop(in_flight);
                response.map(full)
            }
            Target::Refused(status, text) => {
                drop(in_flight);
                report.fail(&RequestError::Refused(status, text))
            }
            Target::Component(source) => {
                let awaited = report.await_response();
                // A call between components is part of a request that has been admitted, and a delivery has no client.
                let is_external = in_flight.admission() == Admission::Queued && !client.caller.is_delivery();
                let served = if link.is_some() {
                    Box::pin(self.call_for_socket(in_flight, &report, source, request)).await
                } else if is_external && !request.body().is_end_stream() {
                    // Boxed, so that the future of a request without a body stays small.
                    Box::pin(self.receive_upload(in_flight, &report, source, request)).await
                } else {
                    self.call_component(in_flight, &report, source, request).await
                };
                awaited.finish();
                let response = served.unwrap_or_else(|error| report.fail(&RequestError::NoInstance(error)));
                // A socket has its own limits for slow readers.
                if is_external && response.status() != StatusCode::SWITCHING_PROTOCOLS {
                    self.slow_clients.watch(response)
                } else {
                    response
                }
            }
        };
        let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        let is_socket = link.is_some_and(|link| link.decide(is_upgrade));
        if is_upgrade && !is_socket {
            response = report.fail(&RequestError::UnexpectedUpgrade);
        }
        if is_first_request {
            mark_outcome(&mut response);
        }
        let status = response.status().as_u16();
        if let Some(record) = record {
            record.set_status(status);
            if is_socket {
                record.end_handshake();
            }
        }
        client.observe(counter, RequestEvent::Responded { after: began.elapsed(), status });
        if self.clients.are_several() {
            // Let the guests of other connections run first, so that all responses are sent one after another. Waking a
            // client once for several responses takes less time on this thread.
            tokio::task::yield_now().await;
        }
        response
    }

    /// Calls the component once the request's body has arrived, or may hold an instance.
    async fn receive_upload(
        &self,
        mut in_flight: InFlight,
        report: &Arc<RequestReport>,
        source: usize,
        mut request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NoInstance> {
        let (upload, record) = (Upload::begin(&mut request), in_flight.record.clone());
        let response = async {
            // Under a limit of concurrency, each upload needs a slot of its own, and must not wait for it with a turn.
            if self.shared[source].is_some() && self.container.context.settings.requests.concurrency.is_none()
            {
                in_flight.upload = Some((upload.clone(), self.slow_clients.clone()));
            } else {
                self.slow_clients.admit(&upload, || None::<()>).await;
            }
            self.call_component(in_flight, report, source, request).await
        };
        upload.supervise(record.as_deref(), response).await.unwrap_or_else(|error| {
            report.life.set_end(RequestEnd::LeftBeforeResponse);
            let (status, text) = error.for_client();
            Ok(report.fail(&RequestError::Refused(status, text)))
        })
    }

    /// Calls the component with a handshake, which gives up its turn at the 101.
    async fn call_for_socket(
        &self,
        mut in_flight: InFlight,
        report: &Arc<RequestReport>,
        source: usize,
        request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NoInstance> {
        let turn = self.container.context.queue.turn().await?;
        let response = match &self.shared_by_sockets[source] {
            Some(shared) => shared.serve(in_flight, report, source, request).await?,
            None => {
                in_flight.socket_instance = Some(self.container.sources[source].admit_socket_instance()?);
                exclusive::serve(in_flight, report, source, request).await?
            }
        };
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            return Ok(response);
        }
        Ok(response.map(|body| BodyWith::new(body, turn).boxed_unsync()))
    }

    async fn call_component(
        &self,
        mut in_flight: InFlight,
        report: &Arc<RequestReport>,
        source: usize,
        request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NoInstance> {
        if in_flight.admission() == Admission::Queued {
            in_flight.turn = Some(self.container.context.queue.turn().await?);
        }
        match &self.shared[source] {
            Some(shared) => shared.serve(in_flight, report, source, request).await,
            None => exclusive::serve(in_flight, report, source, request).await,
        }
    }
}

#[async_trait::async_trait]
impl Application for HttpServer {
    async fn call(
        self: Arc<Self>,
        component: Option<&str>,
        depth: u8,
        mut request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NetworkError> {
        let client = self.client(Caller { is_guest: true, depth, ..Caller::default() })?;
        let Some(component) = component else { return Ok(self.serve(&client, request).await) };
        let source = self.container.source_of(component, ModuleKind::is_http);
        let source = source.ok_or_else(|| NetworkError::NoSuchName(format!("{component}.spin.internal")))?;
        router::set_headers(&mut request, "/...", Origin::default());
        Ok(self.serve_with(&client, Target::Component(source), request).await)
    }
}
