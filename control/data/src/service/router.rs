//! Follows the group's leader, and passes each request to it.

use std::{sync::Arc, time::Duration};

use naru_data_client::{Error, Response};
use naru_store::{DataLeader, DataStore, Store, Transport};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    follower_reads::FollowerReads,
    forwarder::Forwarder,
    rate::WriteRates,
    received::{MAX_AGE, Received},
};
use crate::{
    executor::Executor,
    rows::{Clock, Rows},
    tenant::Tenant,
};

/// The time that a request waits for an election. After it, the client tries another member: this one may be cut off.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);
/// The time in which a leader that was silent for a moment may return, with its locks and its requests in flight.
const RETURN_TIMEOUT: Duration = Duration::from_millis(500);
/// The time that a former leader has to respond, as it does after a handover.
const FAREWELL: Duration = Duration::from_millis(200);

pub struct Router {
    /// Leads to the servers for members.
    transport: Arc<dyn Transport>,
    /// `None` while no leader is known.
    route: watch::Sender<Option<Arc<Route>>>,
}

/// The route to one leader.
struct Route {
    leader: DataLeader,
    target: Target,
    /// Cancelled once the route is no longer the current one.
    superseded: CancellationToken,
}

enum Target {
    Here(Leadership, WriteRates),
    At(Forwarder, FollowerReads),
}

/// One term in which this member leads. Its writes fail in any other.
#[derive(Clone)]
pub struct Leadership {
    pub store: DataStore,
    pub executor: Arc<Executor>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Client,
    /// Such a request is never forwarded again, so that none goes round in circles.
    Member,
}

impl Router {
    pub fn new(transport: Arc<dyn Transport>) -> Self {
        Self { transport, route: watch::Sender::new(None) }
    }

    /// Keeps the route up to date. `objects` is the cluster's store. Never returns.
    pub async fn follow_leader(&self, store: &DataStore, objects: &Store) {
        let mut current: Option<Arc<Route>> = None;
        loop {
            let mut leader = store.leader();
            if leader == DataLeader::Unknown {
                self.route.send_replace(None);
                let _ = timeout(RETURN_TIMEOUT, store.leader_changed(&leader)).await;
                leader = store.leader();
            }
            let former = current.take_if(|route| route.leader != leader);
            current = current.or_else(|| self.route_to(&leader, store, objects));
            self.route.send_replace(current.clone());
            if let Some(former) = former {
                former.superseded.cancel();
            }
            store.leader_changed(&leader).await;
        }
    }

    fn route_to(&self, leader: &DataLeader, store: &DataStore, objects: &Store) -> Option<Arc<Route>> {
        let target = match leader {
            DataLeader::Here(term) => {
                let store = store.while_leading(*term);
                let executor = Arc::new(Executor::new(store.clone(), objects.clone(), Clock::system()));
                Target::Here(Leadership { store, executor }, WriteRates::default())
            }
            DataLeader::At(address) => Target::At(
                Forwarder::new(self.transport.clone(), address.clone()),
                FollowerReads::new(Rows { store: store.clone(), clock: Clock::system() }),
            ),
            DataLeader::Unknown => return None,
        };
        Some(Arc::new(Route { leader: leader.clone(), target, superseded: CancellationToken::new() }))
    }

    /// Waits until this member leads. The token is cancelled at the end of the term.
    pub async fn leadership(&self) -> (Leadership, CancellationToken) {
        let mut routes = self.route.subscribe();
        loop {
            let route = routes.borrow_and_update().clone();
            if let Some(route) = route
                && let Target::Here(leadership, _) = &route.target
            {
                return (leadership.clone(), route.superseded.clone());
            }
            routes.changed().await.expect("the router has the sender");
        }
    }

    /// Makes one attempt at a request that has passed its check.
    pub async fn execute(
        &self,
        tenant: &Tenant,
        received: Received,
        origin: Origin,
    ) -> Result<Response, Error> {
        let route = self.current().await?;
        let is_write = received.request.is_write();
        let result = match &route.target {
            Target::Here(leadership, rates) => {
                if is_write {
                    let wait = rates.charge(&tenant.uid, received.written_bytes(), Instant::now())?;
                    if !wait.is_zero() {
                        route.unless_superseded(sleep(wait)).await.ok_or_else(leader_changed)?;
                    }
                }
                let Received { request, payload, arrived } = received;
                drop(payload);
                check_age(arrived)?;
                route.unless_superseded(leadership.executor.execute(tenant, request)).await
            }
            Target::At(..) if origin == Origin::Member => return Err(leader_changed()),
            Target::At(forwarder, reads) => {
                if let Some(response) = reads.serve(tenant, &received.request).await {
                    return Ok(response);
                }
                let prepared = route.unless_superseded(forwarder.prepare(tenant, &received)).await;
                let (connection, permit) = prepared.ok_or_else(leader_changed)??;
                let Received { request, payload, arrived } = received;
                drop(request);
                check_age(arrived)?;
                route.unless_superseded(connection.call(payload, permit)).await
            }
        };
        match result {
            None | Some(Err(Error::OutcomeUnknown)) if !is_write => Err(leader_changed()),
            result => result.unwrap_or(Err(Error::OutcomeUnknown)),
        }
    }

    async fn current(&self) -> Result<Arc<Route>, Error> {
        let route = self.route.borrow().clone();
        if let Some(route) = route {
            return Ok(route);
        }
        let mut routes = self.route.subscribe();
        let found = timeout(LEADER_TIMEOUT, routes.wait_for(Option::is_some)).await;
        let route = found.ok().and_then(Result::ok).and_then(|route| route.clone());
        route.ok_or_else(|| {
            Error::Unavailable(
                "it has no leader: a majority of the control plane's members must reach each other, and run a release that \
                 has the data store"
                    .into(),
            )
        })
    }
}

impl Route {
    /// Gives up on `work` when the leader is replaced or lost. A host without power never responds.
    async fn unless_superseded<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let abandoned = async {
            self.superseded.cancelled().await;
            sleep(FAREWELL).await;
        };
        tokio::select! {
            biased;
            output = work => Some(output),
            () = abandoned => None,
        }
    }
}

fn leader_changed() -> Error {
    Error::Unavailable("its leader was lost or has changed".into())
}

fn check_age(arrived: Instant) -> Result<(), Error> {
    if arrived.elapsed() > MAX_AGE {
        return Err(Error::Unavailable("the request has waited for too long".into()));
    }
    Ok(())
}
