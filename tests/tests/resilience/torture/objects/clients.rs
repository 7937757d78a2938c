//! A client at each gateway increments and reads one counter. Their requests must be those of a single copy of it.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use futures::future::join_all;
use naru_tests::{DEADLINE, eventually, eventually_within};
use parking_lot::Mutex;

use super::fixture::{Fixture, http_client, send};

/// The time between a response and the client's next request.
const INTERVAL: Duration = Duration::from_millis(100);
/// One of this many requests only reads.
const READ_PERIOD: usize = 4;
/// The successes in a row that show a gateway to serve. A failing replica would get some of them.
const RUN: usize = 12;

/// The requests come from a thread of their own, since the injection of a fault blocks.
pub struct Clients {
    state: Arc<ClientsState>,
    thread: thread::JoinHandle<()>,
}

#[derive(Default)]
struct ClientsState {
    /// In the order in which they ended.
    requests: Mutex<Vec<Request>>,
    is_stopped: AtomicBool,
}

#[derive(Debug, Clone)]
struct Request {
    gateway: usize,
    is_increment: bool,
    began: Instant,
    ended: Instant,
    outcome: Result<u64, String>,
}

/// In the order in which they ended.
pub struct Requests(Vec<Request>);

/// The requests of all clients that a counter has had.
#[derive(Default)]
pub struct History(Vec<Request>);

impl Clients {
    /// `query` is that of the routes `/add` and `/count`.
    pub fn start(fixture: &Fixture, query: &'static str) -> Self {
        let (state, gateways) = (Arc::<ClientsState>::default(), fixture.gateways());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let shared = state.clone();
        let work = move || {
            let clients = gateways.into_iter().enumerate();
            runtime.block_on(join_all(clients.map(|(index, address)| shared.work(index, address, query))));
        };
        Self { state, thread: thread::spawn(work) }
    }

    /// Waits until the client of each of these gateways has had a run of successes that began after this call.
    pub async fn are_served(&self, gateways: impl IntoIterator<Item = usize>) {
        let since = Instant::now();
        for gateway in gateways {
            eventually_within(2 * DEADLINE, &format!("gateway {gateway} serves"), async || {
                let requests = self.state.requests.lock();
                let own = requests.iter().rev().filter(|request| request.gateway == gateway);
                let is_good = |request: &&Request| request.began >= since && request.outcome.is_ok();
                if own.clone().take(RUN).filter(is_good).count() == RUN {
                    return Ok(());
                }
                Err(format!("{:?}", own.map(|request| &request.outcome).take(RUN).collect::<Vec<_>>()))
            })
            .await;
        }
    }

    /// The highest value that a client has seen.
    pub fn highest(&self) -> u64 {
        self.state.requests.lock().iter().filter_map(Request::value).max().unwrap_or_default()
    }

    /// Waits for this value, as long as the counter goes on.
    pub async fn reach(&self, value: u64) {
        while let last = self.highest()
            && last < value
        {
            eventually(
                "the counter goes on",
                async || if self.highest() > last { Ok(()) } else { Err(last) },
            )
            .await;
        }
    }

    /// Waits for the requests in flight.
    pub fn stop(self) -> Requests {
        self.state.is_stopped.store(true, Relaxed);
        self.thread.join().expect("the requests are sent");
        Requests(std::mem::take(&mut *self.state.requests.lock()))
    }
}

impl ClientsState {
    async fn work(&self, gateway: usize, address: SocketAddr, query: &str) {
        let client = http_client();
        for number in (1..).take_while(|_| !self.is_stopped.load(Relaxed)) {
            let (is_increment, began) = (number % READ_PERIOD != 0, Instant::now());
            let path = format!("/{}?{query}", if is_increment { "add" } else { "count" });
            let outcome = send(&client, address, &path).await.map(|value| value.as_u64().expect("a number"));
            self.requests.lock().push(Request {
                gateway,
                is_increment,
                began,
                ended: Instant::now(),
                outcome,
            });
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

impl Request {
    fn value(&self) -> Option<u64> {
        self.outcome.as_ref().ok().copied()
    }
}

impl Requests {
    /// Prints, for each of these gateways, its longest time without a confirmed increment since `zero`.
    pub fn print(&self, gateways: [usize; 2], zero: Instant) {
        for gateway in gateways {
            let own = self.0.iter().filter(|request| request.gateway == gateway && request.ended >= zero);
            let confirmed = own.clone().filter(|request| request.is_increment && request.outcome.is_ok());
            let times: Vec<_> = [zero].into_iter().chain(confirmed.map(|request| request.ended)).collect();
            let gap = times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default();
            let failed: Vec<_> = own.clone().filter(|request| request.outcome.is_err()).collect();
            let last = failed.last().map(|request| {
                format!("; the last, after {:.1?}: {:?}", request.ended - zero, request.outcome)
            });
            println!(
                "  gateway {gateway}: longest gap {gap:.1?}, {} of {} failed{}",
                failed.len(),
                own.count(),
                last.unwrap_or_default()
            );
        }
    }

    pub fn assert_none_failed(&self) {
        let failed: Vec<_> = self.0.iter().filter(|request| request.outcome.is_err()).collect();
        assert!(failed.is_empty(), "{} requests have failed: {failed:?}", failed.len());
    }
}

impl History {
    /// Adds later requests. No confirmed value may be lost or repeated, and no increment applied twice.
    pub fn check(&mut self, later: &Requests) {
        self.0.extend_from_slice(&later.0);
        let mut confirmed: Vec<_> = self.0.iter().filter(|request| request.outcome.is_ok()).collect();
        // In the order in which they took effect: an increment comes before the reads of its value.
        confirmed.sort_by_key(|request| (request.value(), !request.is_increment, request.began));
        let Some(mut latest) = confirmed.first().copied() else { panic!("no request has succeeded") };
        for pair in confirmed.windows(2) {
            let [previous, request] = [pair[0], pair[1]];
            let is_repeated = request.is_increment && request.value() == previous.value();
            assert!(!is_repeated, "a value was confirmed twice: {previous:?}, {request:?}");
            assert!(latest.began <= request.ended, "the counter went back from {request:?} to {latest:?}");
            latest = std::cmp::max_by_key(latest, request, |request| request.began);
        }
        let sent = self.0.iter().filter(|request| request.is_increment).count() as u64;
        let highest = confirmed.last().and_then(|request| request.value());
        assert!(highest <= Some(sent), "the counter is at {highest:?} after {sent} increments");
    }
}
