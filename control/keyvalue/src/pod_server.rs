//! Serves the connections of pods, in the protocol of `naru-keyvalue-client`.
//!
//! These requests pass neither HTTP nor the API's queues. Instead, all connections of a namespace share a memory budget, so
//! a pod that sends too much or stops reading delays only its own namespace.

use std::{
    collections::HashMap,
    io,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use k8s_openapi::jiff::Timestamp;
use naru_access::auth::{SignedToken, TokenIssuer};
use naru_connections::{Active, Connection};
use naru_keyvalue_client::{
    Error, MAX_BATCH_BYTES, Request, Response, TOKEN_AUDIENCE,
    wire::{self, Header, MAX_PAYLOAD_BYTES},
};
use naru_store::StoreError;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, BufStream},
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::{Instant, sleep, timeout},
};

use crate::{group::unavailable, service::KeyValue, tenant::Tenant};

const MAX_TOKEN_BYTES: usize = 16 << 10;
/// The time for sending the token, and for the rest of a frame that has begun.
const FRAME_TIMEOUT: Duration = Duration::from_secs(10);
/// The age after which the check of a token and the namespace's quota are renewed.
const RECHECK_AFTER: Duration = Duration::from_secs(1);
/// The time that a request waits for an election. After it, the client tries another member: this one may be cut off.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);
const LEADER_POLL: Duration = Duration::from_millis(10);
/// A namespace's budget for requests in flight, and again for large responses.
const BUDGET_BYTES: usize = 32 << 20;
/// The size that a small request counts as, together with a small response. It allows 1024 of them.
const SMALL_BYTES: usize = 32 << 10;

pub struct PodServer {
    key_value: KeyValue,
    issuer: Arc<TokenIssuer>,
    /// By the uid of the namespace.
    budgets: Mutex<HashMap<String, Weak<Budget>>>,
}

struct Budget {
    requests: Arc<Semaphore>,
    responses: Arc<Semaphore>,
}

/// The identity of a connection.
struct Session {
    token: SignedToken,
    tenant: Arc<Tenant>,
    checked_at: Instant,
}

/// A response that waits to be written.
struct Reply {
    id: u32,
    result: Result<Response, Error>,
    _guards: (Active, OwnedSemaphorePermit, Option<OwnedSemaphorePermit>),
}

impl PodServer {
    pub fn new(key_value: KeyValue, issuer: Arc<TokenIssuer>) -> Self {
        Self { key_value, issuer, budgets: Mutex::default() }
    }

    /// Serves a connection until it fails or `closing` completes, and then finishes the requests in flight.
    pub async fn serve(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + 'static,
        connection: &Arc<Connection>,
        closing: BoxFuture<'_, ()>,
    ) -> io::Result<()> {
        let (mut reader, mut writer) = tokio::io::split(BufStream::new(stream));
        let token =
            async { Header::read(&mut reader, MAX_TOKEN_BYTES).await?.read_payload(&mut reader).await };
        let session = self.authenticate(timeout(FRAME_TIMEOUT, token).await??).await;
        let result = session.as_ref().map(|_| Response::Done).map_err(Error::clone);
        wire::write_frame(&mut writer, 0, &wire::encode(&result)).await?;
        writer.flush().await?;
        let Ok(mut session) = session else { return Ok(()) };

        let budget = self.budget(&session.tenant);
        let budget = &*budget;
        let requests = stream::unfold(reader, |mut reader| async move {
            Some((read_request(&mut reader, budget).await.ok()?, reader))
        })
        .take_until(closing)
        .boxed();
        // Requests must go on while the client does not read, because they hold locks of the store. The budget bounds them
        // and this queue.
        let (replies, queue) = mpsc::unbounded_channel();
        let handled = requests
            .for_each_concurrent(None, move |(id, request, permit)| {
                let (tenant, replies, guard) =
                    (self.recheck(&mut session), replies.clone(), connection.request());
                async move {
                    let mut large = None;
                    let result = async { self.execute(&*tenant?, &request, budget, &mut large).await }.await;
                    let _ = replies.send(Reply { id, result, _guards: (guard, permit, large) });
                }
            })
            .boxed();
        tokio::join!(biased; handled, write_replies(writer, queue)).1
    }

    async fn authenticate(&self, token: String) -> Result<Session, Error> {
        let token = self.issuer.verify(token);
        let token = token.ok_or_else(|| Error::Unauthorized("the token is not from this cluster".into()))?;
        // The pod may be newer than this member's state.
        self.key_value.group.objects.catch_up().await.map_err(unavailable)?;
        let tenant = self.tenant(&token)?;
        // Until the group has started, every read would query the leader of the cluster's store.
        self.key_value.group.started().await?;
        Ok(Session { token, tenant, checked_at: Instant::now() })
    }

    fn recheck(&self, session: &mut Session) -> Result<Arc<Tenant>, Error> {
        if session.checked_at.elapsed() > RECHECK_AFTER {
            session.tenant = self.tenant(&session.token)?;
            session.checked_at = Instant::now();
        }
        Ok(session.tenant.clone())
    }

    fn tenant(&self, token: &SignedToken) -> Result<Arc<Tenant>, Error> {
        let objects = self.key_value.group.objects.snapshot();
        let namespace = self.issuer.pod_namespace(token, TOKEN_AUDIENCE, &objects, Timestamp::now());
        let tenant = self.key_value.tenant(&namespace.map_err(Error::Unauthorized)?);
        tenant.map(Arc::new).ok_or_else(|| Error::Unauthorized("the pod's namespace was deleted".into()))
    }

    fn budget(&self, tenant: &Tenant) -> Arc<Budget> {
        let mut budgets = self.budgets.lock();
        if let Some(budget) = budgets.get(&tenant.uid).and_then(Weak::upgrade) {
            return budget;
        }
        budgets.retain(|_, budget| budget.strong_count() > 0);
        let budget = Arc::new(Budget {
            requests: Arc::new(Semaphore::new(BUDGET_BYTES)),
            responses: Arc::new(Semaphore::new(BUDGET_BYTES)),
        });
        budgets.insert(tenant.uid.clone(), Arc::downgrade(&budget));
        budget
    }

    async fn wait_for_leader(&self) -> Result<(), Error> {
        let mut waited = Duration::ZERO;
        while self.key_value.store().is_some_and(|values| !values.has_leader()) {
            if waited >= LEADER_TIMEOUT {
                return Err(unavailable(StoreError::NoLeader));
            }
            sleep(LEADER_POLL).await;
            waited += LEADER_POLL;
        }
        Ok(())
    }

    /// Executes a request. Sets `permit` if the response is large.
    async fn execute(
        &self,
        tenant: &Tenant,
        request: &Request,
        budget: &Budget,
        permit: &mut Option<OwnedSemaphorePermit>,
    ) -> Result<Response, Error> {
        if *request == Request::PING {
            return Ok(Response::Done);
        }
        self.wait_for_leader().await?;
        let response = self.key_value.execute(tenant, request).await?;
        let bytes = match &response {
            Response::Values(values) => values.iter().flatten().map(Bytes::len).sum(),
            Response::Keys(page) => page.keys.iter().map(String::len).sum(),
            Response::Done | Response::Flag(_) | Response::Counter(_) => 0,
        };
        if bytes <= SMALL_BYTES {
            return Ok(response);
        }
        *permit = budget.responses.clone().try_acquire_many_owned(bytes as u32).ok();
        if permit.is_some() {
            return Ok(response);
        }
        // Only reads have large responses, so the request can wait without its response, and be repeated.
        drop(response);
        *permit = budget.responses.clone().acquire_many_owned(MAX_BATCH_BYTES as u32).await.ok();
        self.key_value.execute(tenant, request).await
    }
}

async fn read_request(
    reader: &mut (impl AsyncRead + Unpin),
    budget: &Budget,
) -> io::Result<(u32, Request, OwnedSemaphorePermit)> {
    let header = Header::read(reader, MAX_PAYLOAD_BYTES).await?;
    let permit = budget.requests.clone().acquire_many_owned(header.length.max(SMALL_BYTES) as u32).await;
    let request = timeout(FRAME_TIMEOUT, header.read_payload(reader)).await??;
    Ok((header.id, request, permit.expect("a budget is never closed")))
}

async fn write_replies(
    mut writer: impl AsyncWrite + Unpin,
    mut queue: mpsc::UnboundedReceiver<Reply>,
) -> io::Result<()> {
    while let Some(reply) = queue.recv().await {
        wire::write_frame(&mut writer, reply.id, &wire::encode(&reply.result)).await?;
        if queue.is_empty() {
            writer.flush().await?;
        }
    }
    Ok(())
}
