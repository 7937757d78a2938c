//! Serves one connection in the frames of `naru-guest-store-client`.
//!
//! These requests pass neither HTTP nor the API's queues. Instead, they count against their namespace's [`Budget`].

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use naru_connections::{Active, Connection};
use naru_guest_store_client::{
    Protocol, ServiceError,
    wire::{self, Header},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, BufStream},
    sync::{OwnedSemaphorePermit, mpsc},
    time::{Instant, timeout},
};

use crate::budget::{Budget, Permits, SMALL_BYTES};

const MAX_TOKEN_BYTES: usize = 16 << 10;
/// The time for sending the token, and for the rest of a frame that has begun.
const FRAME_TIMEOUT: Duration = Duration::from_secs(10);
/// The age after which the check of a token and the namespace's quota are renewed.
const RECHECK_AFTER: Duration = Duration::from_secs(1);

/// The side of a store that its connections see.
pub trait Service: Sync + 'static {
    type Protocol: Protocol<Response = Self::Response, Error = Self::Error>;
    type Request: Send + 'static;
    type Response: Send + Sync + 'static;
    type Error: ServiceError;
    /// A token whose origin is checked.
    type Credential: Send + Sync + 'static;
    type Tenant: Send + Sync + 'static;

    /// Closes a connection whose next request is read this long after the last. Clients send pings, so one end was frozen,
    /// and the client may have repeated the request elsewhere long ago.
    const MAX_SILENCE: Option<Duration>;

    /// Returns `None` if `payload` is not exactly one request.
    fn decode(payload: Bytes) -> Option<Self::Request>;

    fn authenticate(&self, token: String) -> BoxFuture<'_, Result<Self::Credential, Self::Error>>;

    /// The current namespace and quota of a connection, or an error if it has lost its access.
    fn tenant(&self, credential: &Self::Credential) -> Result<Self::Tenant, Self::Error>;

    fn budget(&self, tenant: &Self::Tenant) -> Arc<Budget>;

    /// Executes a request. It must add to `permits` if the response is large.
    fn execute(
        &self,
        tenant: &Self::Tenant,
        request: Self::Request,
        budget: &Budget,
        permits: &mut Permits,
    ) -> impl Future<Output = Result<Self::Response, Self::Error>> + Send;
}

/// The identity of a connection.
struct Session<S: Service> {
    credential: S::Credential,
    tenant: Arc<S::Tenant>,
    checked_at: Instant,
}

/// A response that waits to be written.
struct Reply<S: Service> {
    id: u32,
    result: Result<S::Response, S::Error>,
    _guards: (Active, Permits),
}

/// Serves a connection until it fails or `closing` completes, and then finishes the requests in flight.
pub async fn serve<S: Service>(
    service: &S,
    stream: impl AsyncRead + AsyncWrite + Send + 'static,
    connection: &Arc<Connection>,
    closing: BoxFuture<'_, ()>,
) -> io::Result<()> {
    let (mut reader, mut writer) = tokio::io::split(BufStream::new(stream));
    let token = async { Header::read(&mut reader, MAX_TOKEN_BYTES).await?.read_payload(&mut reader).await };
    let session = Session::open(service, timeout(FRAME_TIMEOUT, token).await??).await;
    let result = session.as_ref().map(|_| S::Protocol::DONE).map_err(Clone::clone);
    wire::write_frame(&mut writer, 0, &S::Protocol::encode_reply(&result)).await?;
    writer.flush().await?;
    let Ok(mut session) = session else { return Ok(()) };

    let budget = service.budget(&session.tenant);
    let budget = &*budget;
    let requests = stream::unfold(reader, |mut reader| async move {
        Some((read_request::<S>(&mut reader, budget).await.ok()?, reader))
    })
    .take_until(closing)
    .boxed();
    // Requests must go on while the client does not read, because they hold locks of the store. The budget bounds them
    // and this queue.
    let (replies, queue) = mpsc::unbounded_channel();
    let handled = requests
        .for_each_concurrent(None, move |(id, request, permit)| {
            let (tenant, replies, guard) = (session.recheck(service), replies.clone(), connection.request());
            async move {
                let mut permits = Permits { request: permit, response: None };
                let result = match tenant {
                    Ok(tenant) => service.execute(&tenant, request, budget, &mut permits).await,
                    Err(error) => Err(error),
                };
                let _ = replies.send(Reply::<S> { id, result, _guards: (guard, permits) });
            }
        })
        .boxed();
    tokio::join!(biased; handled, write_replies::<S>(writer, queue)).1
}

impl<S: Service> Session<S> {
    async fn open(service: &S, token: String) -> Result<Self, S::Error> {
        let credential = service.authenticate(token).await?;
        let tenant = Arc::new(service.tenant(&credential)?);
        Ok(Self { credential, tenant, checked_at: Instant::now() })
    }

    fn recheck(&mut self, service: &S) -> Result<Arc<S::Tenant>, S::Error> {
        if self.checked_at.elapsed() > RECHECK_AFTER {
            self.tenant = Arc::new(service.tenant(&self.credential)?);
            self.checked_at = Instant::now();
        }
        Ok(self.tenant.clone())
    }
}

async fn read_request<S: Service>(
    reader: &mut (impl AsyncRead + Unpin),
    budget: &Budget,
) -> io::Result<(u32, S::Request, OwnedSemaphorePermit)> {
    let deadline = S::MAX_SILENCE.map(|silence| Instant::now() + silence);
    let header = Header::read(reader, S::Protocol::MAX_PAYLOAD_BYTES).await?;
    let permit = budget.requests.clone().acquire_many_owned(header.length.max(SMALL_BYTES) as u32).await;
    let payload = timeout(FRAME_TIMEOUT, header.read_bytes(reader)).await??;
    if deadline.is_some_and(|deadline| Instant::now() > deadline) {
        return Err(io::ErrorKind::TimedOut.into());
    }
    let request = S::decode(payload).ok_or_else(wire::malformed)?;
    Ok((header.id, request, permit.expect("a budget is never closed")))
}

async fn write_replies<S: Service>(
    mut writer: impl AsyncWrite + Unpin,
    mut queue: mpsc::UnboundedReceiver<Reply<S>>,
) -> io::Result<()> {
    while let Some(reply) = queue.recv().await {
        wire::write_frame(&mut writer, reply.id, &S::Protocol::encode_reply(&reply.result)).await?;
        if queue.is_empty() {
            writer.flush().await?;
        }
    }
    Ok(())
}
