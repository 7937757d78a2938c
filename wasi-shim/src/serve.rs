//! Serves one request to a wasi:http container: gets an instance, calls it, and returns its response.
//!
//! The guest is polled by the future that waits for its response, and then by the response's body (see `guest_task`).

use std::{
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll, ready},
    time::Instant,
};

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full};
use tokio::sync::oneshot;
use wasmtime::Store;
use wasmtime_wasi_http::{WasiBody, p2, p3};

use crate::{
    HttpBody, Module, RequestEvent, Reuse,
    container::{Client, ContainerState},
    cpu_scheduler::{FREE_TICKS, GuestRun, Metered},
    failure::Termination,
    guest::Guest,
    guest_task::GuestTask,
    instances::{InstancePermit, NoInstance},
    outgoing::into_guest,
    response_body::ResponseBody,
    worlds::{World, http02, http03},
};

/// Why the guest sent no response.
pub enum GuestError {
    /// The guest returned an error code of wasi:http.
    Code(String),
}

/// Sends the guest's response.
pub struct Respond(oneshot::Sender<GuestResponse>);

type GuestResponse = Result<Response<WasiBody>, GuestError>;

impl Respond {
    /// Has no effect if the client is gone.
    pub fn send(self, response: GuestResponse) {
        let _ = self.0.send(response);
    }
}

/// An instance that can serve further requests.
pub struct Instance {
    store: Store<Guest>,
    exports: Exports,
    served: u32,
    pub idle_since: Instant,
    _permit: InstancePermit,
}

enum Exports {
    V02(p2::bindings::Proxy),
    V03(p3::bindings::Service),
}

/// The instance for a request.
enum Start {
    Fresh(Store<Guest>, InstancePermit, Arc<Module>),
    Idle(Box<Instance>),
}

/// Serves one request. Errors are returned as responses, and are written to the container's log.
pub async fn serve(client: &Arc<Client>, request: Request<HttpBody>) -> Response<HttpBody> {
    let container: &Arc<ContainerState> = client;
    if request.uri().authority().is_none() && !request.headers().contains_key(header::HOST) {
        return plain(StatusCode::BAD_REQUEST, "the request names no host");
    }
    container.sample_cpu(container.requests.fetch_add(1, Relaxed));
    let (began, in_flight) = (Instant::now(), InFlight::new(client.clone()));
    container.environment.cpu.wait_for_quota().await;
    let start = match start(container).await {
        Ok(start) => start,
        Err(response) => return observe_response(client, began, response),
    };
    let run = start.run().clone();
    let (respond, response) = oneshot::channel();
    let guest = run_guest(in_flight, start, request, Respond(respond));
    let task = GuestTask::new(Metered::new(run, Box::pin(guest)), client.clone());
    let response = observe_response(client, began, ResponseFuture { task: Some(task), response }.await);
    if container.has_several_clients() {
        // Let the guests of other connections run first, so that all responses are sent one after another. Waking a
        // client once for several responses takes less time on this thread.
        tokio::task::yield_now().await;
    }
    response
}

/// A request in flight.
struct InFlight(Arc<Client>);

impl InFlight {
    fn new(client: Arc<Client>) -> Self {
        client.observe(RequestEvent::Began);
        Self(client)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.observe(RequestEvent::Ended);
    }
}

fn observe_response(client: &Client, began: Instant, response: Response<HttpBody>) -> Response<HttpBody> {
    let is_error = response.status().is_server_error();
    client.observe(RequestEvent::Responded { after: began.elapsed(), is_error });
    response
}

async fn start(container: &Arc<ContainerState>) -> Result<Start, Response<HttpBody>> {
    if let Some(instance) = take_idle(container) {
        return Ok(Start::Idle(Box::new(instance)));
    }
    let instances = container.tiers.instances();
    let (module, permit) = match instances.try_permit() {
        Some(permit) => (instances.module().clone(), permit),
        None => wait_for_permit(container).await.map_err(|error| {
            container.log(&format!("a request was refused: {error}"));
            plain(StatusCode::SERVICE_UNAVAILABLE, &error.to_string())
        })?,
    };
    let run = GuestRun::on_io_thread(container.environment.cpu.clone());
    Ok(Start::Fresh(Guest::store(module.engine.wasmtime(), &container.environment, run), permit, module))
}

/// Waits for an instance permit. If the container moves to another engine meanwhile, continues waiting on that engine.
async fn wait_for_permit(
    container: &Arc<ContainerState>,
) -> Result<(Arc<Module>, InstancePermit), NoInstance> {
    container.move_to_standard();
    loop {
        let moved = container.tiers.moved();
        let instances = container.tiers.instances();
        tokio::select! {
            biased;
            permit = instances.permit() => return Ok((instances.module().clone(), permit?)),
            () = moved => {}
        }
    }
}

/// Runs the guest until it is finished or killed.
async fn run_guest(in_flight: InFlight, start: Start, request: Request<HttpBody>, respond: Respond) {
    let container: &Arc<ContainerState> = &in_flight.0;
    let (method, uri) = (request.method().clone(), request.uri().clone());
    let failed = |error: &wasmtime::Error| report(container, &method, &uri, &Termination::of_error(error));
    let served = async {
        let mut instance = match start.instantiate().await {
            Ok(instance) => instance,
            Err(error) => return failed(&error),
        };
        let mut respond = Some(respond);
        match instance.call(request.map(into_guest), &mut respond).await {
            Ok(()) => keep(container, instance),
            // Log the error before dropping the instance and `respond`. Dropping them responds to the client, which may
            // then read the log.
            Err(error) => {
                failed(&error);
                http02::cut_off_bodies(&mut instance.store);
            }
        }
    };
    tokio::select! {
        biased;
        () = served => {}
        () = container.killed.cancelled() => {}
    }
}

fn report(container: &ContainerState, method: &Method, uri: &Uri, termination: &Termination) {
    match termination {
        Termination::Killed | Termination::Stopped => {}
        Termination::Trap(message) => container.log(&format!("{method} {}: {message}", uri.path())),
        Termination::Exit(code) => {
            container
                .log(&format!("{method} {}: the guest exited with {code} without responding", uri.path()));
        }
        Termination::OutOfMemory(message) => {
            container.log(&format!("{method} {}: {message}", uri.path()));
            container.terminate(termination);
        }
    }
}

impl Start {
    fn run(&self) -> &Arc<GuestRun> {
        match self {
            Self::Fresh(store, ..) => store.data().run(),
            Self::Idle(instance) => instance.store.data().run(),
        }
    }

    async fn instantiate(self) -> wasmtime::Result<Instance> {
        match self {
            Self::Idle(instance) => Ok(*instance),
            Self::Fresh(mut store, permit, module) => {
                let exports = match &module.world {
                    World::Http02(service) => Exports::V02(service.instantiate(&mut store).await?),
                    World::Http03(service) => Exports::V03(service.instantiate(&mut store).await?),
                    _ => unreachable!("a command serves no requests"),
                };
                Ok(Instance { store, exports, served: 0, idle_since: Instant::now(), _permit: permit })
            }
        }
    }
}

impl Instance {
    /// Calls the guest's HTTP handler. Takes `respond` once there is a response, or the guest becomes responsible for
    /// sending one.
    async fn call(
        &mut self,
        request: Request<WasiBody>,
        respond: &mut Option<Respond>,
    ) -> wasmtime::Result<()> {
        self.served += 1;
        match &self.exports {
            Exports::V02(proxy) => http02::call(&mut self.store, proxy, request, respond).await,
            Exports::V03(service) => http03::call(&mut self.store, service, request, respond).await,
        }
    }
}

fn take_idle(container: &ContainerState) -> Option<Instance> {
    let mut instance = container.idle_instances.take()?;
    instance.store.data().run().restart();
    instance.store.set_epoch_deadline(FREE_TICKS);
    Some(instance)
}

fn keep(container: &Arc<ContainerState>, mut instance: Instance) {
    let Reuse::Instances { max_requests } = container.reuse else { return };
    let instances = container.tiers.instances();
    // If no other instance is free, a request may be waiting for this one to be dropped.
    if instance.served >= max_requests || instances.are_exhausted() {
        return;
    }
    // The container has moved to another engine.
    if !wasmtime::Engine::same(instance.store.engine(), instances.module().engine.wasmtime()) {
        return;
    }
    instance.idle_since = Instant::now();
    container.idle_instances.put(instance, container);
}

/// Polls the guest until there is a response.
struct ResponseFuture {
    /// `None` after the response.
    task: Option<GuestTask>,
    response: oneshot::Receiver<GuestResponse>,
}

impl Future for ResponseFuture {
    type Output = Response<HttpBody>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        let task = this.task.as_mut().expect("polled until there is a response");
        task.poll(context);
        let response = ready!(Pin::new(&mut this.response).poll(context));
        let task = this.task.take().expect("taken here alone");
        Poll::Ready(match response {
            Ok(Ok(response)) => ResponseBody::response(response, task, context),
            Ok(Err(GuestError::Code(code))) => {
                plain(StatusCode::INTERNAL_SERVER_ERROR, &format!("the guest failed: {code}"))
            }
            Err(_) => failed(),
        })
    }
}

/// The generic error response for a failed guest. The cause appears only in the container's log.
fn failed() -> Response<HttpBody> {
    plain(StatusCode::INTERNAL_SERVER_ERROR, "the guest failed before it responded")
}

fn plain(status: StatusCode, text: &str) -> Response<HttpBody> {
    let body = Full::new(Bytes::from(format!("{text}\n"))).map_err(|never| match never {}).boxed_unsync();
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let plain = header::HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, plain);
    response
}
