//! A running WebAssembly container, whichever process it runs in.

use std::{io, sync::Arc, time::Duration};

use http::{Request, Response};
use naru_network::Traffic;
use naru_records::{Arrival, Period};
use naru_wasi_shim::{Caller, Container, ExitStatus, HttpBody, Limits, Module, NetworkError, Program, Stats};
use naru_wasm_settings::ContainerSettings;
use tokio::net::TcpStream;

use super::{local_containers::count_for, session, worker::RemoteContainer};
use crate::{
    backend::{ExecRequest, Session},
    error::PodError,
};

/// The methods are those of [`Container`]. Clones share the container.
#[derive(Clone)]
pub enum WasmContainer {
    InRuntime(Container),
    InWorker(Arc<RemoteContainer>),
}

impl WasmContainer {
    pub async fn wait(&self) -> ExitStatus {
        match self {
            Self::InRuntime(container) => container.wait().await,
            Self::InWorker(container) => container.wait().await,
        }
    }

    pub async fn stop(&self, grace: Duration) {
        match self {
            Self::InRuntime(container) => drop(container.stop(grace).await),
            Self::InWorker(container) => container.stop(grace).await,
        }
    }

    pub async fn set_limits(&self, limits: Limits) -> Result<(), String> {
        match self {
            Self::InRuntime(container) => container.set_limits(limits),
            Self::InWorker(container) => container.set_limits(limits).await,
        }
    }

    pub async fn stats(&self) -> Stats {
        match self {
            Self::InRuntime(container) => container.stats(),
            Self::InWorker(container) => container.stats().await,
        }
    }

    pub fn is_http(&self) -> bool {
        match self {
            Self::InRuntime(container) => container.is_http(),
            Self::InWorker(container) => container.is_http,
        }
    }

    pub fn settings(&self) -> &ContainerSettings {
        match self {
            Self::InRuntime(container) => container.settings(),
            Self::InWorker(container) => &container.settings,
        }
    }

    pub fn components(&self) -> Vec<(&Module, &Program)> {
        match self {
            Self::InRuntime(container) => container.components().collect(),
            Self::InWorker(container) => {
                container.components.iter().map(|of| (&*of.module, &of.program)).collect()
            }
        }
    }

    pub fn kill_for_memory(&self, message: String) {
        match self {
            Self::InRuntime(container) => container.kill_for_memory(message),
            Self::InWorker(container) => container.kill_for_memory(message),
        }
    }

    /// See [`RunningContainer::join_namespace`](crate::backend::RunningContainer::join_namespace).
    pub fn join_namespace(&self, ports: Vec<u16>, is_of_node: bool) -> Result<(), String> {
        match self {
            Self::InRuntime(container) if is_of_node => container.listen_on_localhost(&ports),
            Self::InRuntime(container) => container.listen(&ports),
            Self::InWorker(container) => {
                container.join_namespace(ports, is_of_node);
                Ok(())
            }
        }
    }

    pub async fn exec(&self, request: ExecRequest) -> Result<Session, PodError> {
        match self {
            Self::InRuntime(container) => session::exec(container, request),
            Self::InWorker(container) => container.exec(request).await,
        }
    }

    pub async fn write_stdin(&self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::InRuntime(container) => container.write_stdin(bytes).await,
            Self::InWorker(container) => container.write_stdin(bytes).await,
        }
    }

    pub async fn close_stdin(&self) {
        match self {
            Self::InRuntime(container) => container.close_stdin().await,
            Self::InWorker(container) => container.close_stdin().await,
        }
    }

    /// Serves a request, which counts for `service` if it came through one. `caller` has no observer.
    pub async fn handle_from(
        &self,
        service: Option<&Arc<Traffic>>,
        caller: Caller,
        request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NetworkError> {
        match self {
            Self::InRuntime(container) => {
                container.handle_from(Caller { observer: service.map(count_for), ..caller }, request).await
            }
            // Boxed, so that all other requests stay small.
            Self::InWorker(container) => Box::pin(container.handle_from(service, caller, request)).await,
        }
    }

    pub fn serve_connection(
        &self,
        service: Option<&Arc<Traffic>>,
        wake_up: Option<Period>,
        stream: TcpStream,
    ) -> Result<(), TcpStream> {
        match self {
            Self::InRuntime(container) => {
                let arrival = Arrival { gateway: None, wake_up };
                container.serve_connection(
                    stream,
                    Caller { observer: service.map(count_for), arrival, ..Caller::default() },
                )
            }
            Self::InWorker(container) => container.serve_connection(service, wake_up, stream),
        }
    }
}
