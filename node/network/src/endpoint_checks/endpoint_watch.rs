//! Follows one attempt to use an endpoint, and says when to give it up.
//!
//! **Invariant:** an endpoint that may only be overloaded loses a request only to another one that has just responded. A
//! request is failed only if the endpoint's host is lost, which no load can imitate: its kernel would respond.

use std::{
    error::Error,
    future::pending,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use hyper::body::{Body, Frame, SizeHint};
use tokio::time::{Instant, sleep, timeout};

use super::{Health, PROBE_INTERVAL, probe::TICK, witness::Witness};
use crate::{Frontend, Network, traffic::START};

/// An endpoint is checked when a client has waited this long for it.
const SLOW: Duration = Duration::from_millis(500);
/// The time between two checks for a stream, and the longest one for a request.
const MAX_CHECK_DELAY: Duration = Duration::from_secs(5);
/// The number of other endpoints that are checked before a request moves.
const ALTERNATIVES: usize = 3;

/// How far a request has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// It cannot have begun.
    Unsent,
    /// It may have begun, and may be sent again.
    Repeatable,
    /// It may have begun, and must not be sent again.
    Committed,
}

/// An endpoint of a Service that a client has chosen.
#[derive(Clone)]
pub struct EndpointWatch {
    network: Network,
    frontend: Arc<Frontend>,
    endpoint: SocketAddr,
}

/// A response body that fails if the host of its endpoint is lost.
pub struct WatchedBody<B> {
    body: B,
    /// Becomes `lost` when the reader first has to wait.
    watch: Option<EndpointWatch>,
    lost: Option<BoxFuture<'static, ()>>,
}

/// Checks the endpoint when it is dropped: a client or its timeout may give up before the request counts as slow.
struct Unfinished<'a>(Option<&'a EndpointWatch>);

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        if let Some(watch) = self.0 {
            watch.network.check(&watch.frontend, watch.endpoint, Health::Unknown);
        }
    }
}

impl Network {
    pub fn watch(&self, frontend: &Arc<Frontend>, endpoint: SocketAddr) -> EndpointWatch {
        EndpointWatch { network: self.clone(), frontend: Arc::clone(frontend), endpoint }
    }
}

impl EndpointWatch {
    /// The reason for an error after [`EndpointWatch::wait`] has given up.
    pub const NO_RESPONSE: &str = "its host or process does not respond";

    pub fn endpoint(&self) -> SocketAddr {
        self.endpoint
    }

    /// Waits for a response or a connection. `failed` are the endpoints that `client` has tried before.
    ///
    /// `None` if the caller must drop `response`. It then tries the next endpoint, unless `progress` is `Committed`.
    pub async fn wait<F: Future>(
        &self,
        client: IpAddr,
        failed: &[SocketAddr],
        progress: impl Fn() -> Progress,
        mut response: Pin<&mut F>,
    ) -> Option<F::Output> {
        let mut unfinished = Unfinished(Some(self));
        if let Ok(output) = timeout(SLOW, response.as_mut()).await {
            unfinished.0 = None;
            return Some(output);
        }
        // Boxed, so that all other requests stay small.
        let give_up = Box::pin(self.give_up(client, failed, progress));
        let output = tokio::select! {
            biased;
            output = response => Some(output),
            () = give_up => None,
        };
        unfinished.0 = None;
        output
    }

    /// Ejects the endpoint, because it has refused a connection or has not accepted it in time.
    pub fn report_refusal(&self) {
        self.network.eject(&self.frontend, self.endpoint);
    }

    /// Whether a request goes to another endpoint after its connection has broken. Only a first attempt does, because the
    /// request itself may be what kills servers.
    pub fn may_repeat(&self, client: IpAddr, failed: &[SocketAddr], progress: Progress) -> bool {
        progress == Progress::Repeatable
            && failed.is_empty()
            && self.frontend.has_other(client, self.endpoint, &[])
    }

    /// Completes when the endpoint's host is lost. For open connections, which may be silent for any time. Endpoints without
    /// a known node are not watched, because some servers block a client that connects and says nothing.
    pub async fn lost(&self) {
        let mut is_first = true;
        loop {
            sleep(if std::mem::take(&mut is_first) { MAX_CHECK_DELAY } else { until_next_round() }).await;
            if !matches!(self.network.witness(self.endpoint), Witness::Node(_)) {
                return pending().await;
            }
            let Some(mut health) = self.network.check(&self.frontend, self.endpoint, Health::Unknown) else {
                continue;
            };
            while health.changed().await.is_ok() {
                if matches!(*health.borrow(), Health::Lost(_)) {
                    return;
                }
            }
        }
    }

    pub fn body<B>(&self, body: B) -> WatchedBody<B> {
        WatchedBody { body, watch: Some(self.clone()), lost: None }
    }

    /// Completes when a slow request must leave the endpoint.
    async fn give_up(&self, client: IpAddr, failed: &[SocketAddr], progress: impl Fn() -> Progress) {
        let (network, since) = (&self.network, Instant::now());
        // A loopback endpoint cannot lose its host, and has no node that could report it as frozen.
        if self.endpoint.ip().is_loopback() && network.witness(self.endpoint) == Witness::Unknown {
            return pending().await;
        }
        loop {
            let Some(mut health) = network.check(&self.frontend, self.endpoint, Health::Unknown) else {
                sleep(PROBE_INTERVAL).await;
                continue;
            };
            loop {
                let state = *health.borrow_and_update();
                if is_lost(state, progress(), since) {
                    return;
                }
                if may_move(state, progress()) && self.has_responsive_alternative(client, failed).await {
                    // If this process or a shared one was stalled, the endpoint's own response is about to arrive.
                    sleep(TICK).await;
                    if may_move(*health.borrow(), progress()) {
                        return;
                    }
                }
                if health.changed().await.is_err() {
                    break;
                }
            }
            // Requests that take minutes, such as long polls, cause few probes.
            sleep((since.elapsed() / 20).min(MAX_CHECK_DELAY)).await;
        }
    }

    /// Checks some other endpoints, preferably on other nodes, until one responds.
    async fn has_responsive_alternative(&self, client: IpAddr, failed: &[SocketAddr]) -> bool {
        let (network, targets) = (&self.network, self.frontend.targets());
        let mut others = targets.endpoints_for(client).to_vec();
        others.retain(|other| {
            *other != self.endpoint && !failed.contains(other) && !network.is_ejected(*other)
        });
        let witness = network.witness(self.endpoint);
        others.sort_by_cached_key(|other| network.witness(*other) == witness);
        let mut checks = FuturesUnordered::new();
        for other in others.into_iter().take(ALTERNATIVES) {
            checks.push(network.checked_health(&self.frontend, other));
        }
        while let Some(health) = checks.next().await {
            if health == Health::Responsive {
                return true;
            }
        }
        false
    }
}

/// All streams check their endpoints at the same moments, so that thousands of WebSockets share one probe.
fn until_next_round() -> Duration {
    let period = MAX_CHECK_DELAY.as_millis();
    Duration::from_millis((period - START.elapsed().as_millis() % period) as u64)
}

/// Whether a request that has been slow `since` then has no chance left. One that was sent needs a probe that began later:
/// the host may have come back in between.
fn is_lost(health: Health, progress: Progress, since: Instant) -> bool {
    matches!(health, Health::Lost(probed_at) if probed_at >= since || progress == Progress::Unsent)
}

/// Whether a request should go to a responsive endpoint instead.
fn may_move(health: Health, progress: Progress) -> bool {
    match progress {
        Progress::Unsent => health.is_ejected(),
        Progress::Repeatable => matches!(health, Health::Silent | Health::Lost(_)),
        Progress::Committed => false,
    }
}

impl<B> Body for WatchedBody<B>
where
    B: Body + Unpin,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    type Data = B::Data;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        let Self { body, watch, lost } = self.get_mut();
        if let Poll::Ready(frame) = Pin::new(body).poll_frame(context) {
            return Poll::Ready(frame.map(|frame| frame.map_err(Into::into)));
        }
        if let Some(watch) = watch.take() {
            *lost = Some(Box::pin(async move { watch.lost().await }));
        }
        if let Some(waiting) = lost {
            ready!(waiting.as_mut().poll(context));
            *lost = None;
        }
        Poll::Ready(Some(Err("the endpoint's host does not respond any more".into())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
