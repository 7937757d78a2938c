//! A guest's requests for `queue.naru.internal`, which never reach the network.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::BodyExt as _;
pub use naru_data_client::queues::sender::HOST;
use naru_data_client::{
    DataService,
    queues::{MAX_BODY_BYTES, sender::Sender},
};
use naru_wasm_engine::{Environment, HeldMemory, HttpBody, NetworkError, data_service};

/// The copies of a body that the host holds while it sends it.
const BODY_COPIES: u64 = 3;

/// A container's client of the data store, from its first message on.
#[derive(Default)]
pub struct Queues(OnceLock<Arc<dyn DataService>>);

impl Queues {
    /// # Errors
    /// The request's body is incomplete, or the container has no memory for it. Other failures are responses.
    pub(super) async fn handle(
        &self,
        environment: &Environment,
        request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NetworkError> {
        let (head, body) = request.into_parts();
        let (body, _held) = read(environment, body).await?;
        let service = self.0.get_or_init(|| data_service(environment.host.clone()));
        let settings = &environment.settings;
        let sender = Sender { owner: settings.queue_owner.as_deref(), send_to: &settings.send_to };
        let response =
            sender.respond(&**service, &head, body, |reason, text| environment.warn(reason, text)).await;
        Ok(response.map(|text| text.map_err(|never| match never {}).boxed_unsync()))
    }
}

/// Reads a body, which counts as the container's memory. One that is too large is cut off a byte after the limit.
async fn read(
    environment: &Environment,
    mut body: HttpBody,
) -> Result<(Bytes, Option<HeldMemory>), NetworkError> {
    let (mut bytes, mut held) = (Vec::new(), None);
    while bytes.len() <= MAX_BODY_BYTES {
        let Some(frame) = body.frame().await else { break };
        let data = frame?.into_data().unwrap_or_default();
        bytes.extend_from_slice(&data[..data.len().min(MAX_BODY_BYTES + 1 - bytes.len())]);
        drop(held);
        held = Some(
            environment.memory.hold(bytes.len() as u64 * BODY_COPIES).ok_or(NetworkError::OUT_OF_MEMORY)?,
        );
    }
    Ok((bytes.into(), held))
}
