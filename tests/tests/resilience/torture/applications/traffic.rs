//! Sends requests to all gateways, and evaluates the responses.
//!
//! Each stream has one client at each gateway, which waits for a response before it sends again. A slow host therefore gets fewer
//! requests instead of a growing backlog.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use naru_tests::REQUEST_TIMEOUT;
use parking_lot::Mutex;
use tokio::{task::JoinSet, time::MissedTickBehavior};

use super::data::Write;

/// The applications that get no request before a fault. With two replicas each, they are on most hosts.
pub const IDLE_APPLICATIONS: [&str; 2] = ["rare", "seldom"];
/// The minimum time between two requests of one stream to one gateway.
const INTERVAL: Duration = Duration::from_millis(330);
/// The successes in a row that show a stream to be served. A failing replica would get some of them.
const RUN: usize = 8;

/// The number of the next write. It counts on through all faults.
static NEXT_WRITE: AtomicU64 = AtomicU64::new(1);

/// One kind of request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stream {
    /// A GET that touches no state.
    Stateless,
    /// A GET of a guest that calls the Service of the stateless application.
    Call,
    /// A slow POST to a Linux server without state. No gateway may repeat it.
    Linux,
    /// A POST that increments a counter in the key-value store.
    Counter,
    /// A GET of this idle application.
    Idle(&'static str),
    /// A POST that writes to the data store.
    Data(Write),
}

impl Stream {
    pub fn is_stateless(self) -> bool {
        !matches!(self, Self::Counter | Self::Data(_))
    }
}

const STREAMS: [Stream; 9] = [
    Stream::Stateless,
    Stream::Call,
    Stream::Linux,
    Stream::Counter,
    Stream::Data(Write::Transfer),
    Stream::Data(Write::Blob),
    Stream::Data(Write::Message),
    Stream::Idle(IDLE_APPLICATIONS[0]),
    Stream::Idle(IDLE_APPLICATIONS[1]),
];

/// Some of the streams at some of the gateways.
#[derive(Clone)]
pub struct Selection {
    /// Indexes into the addresses of [`Traffic::start`].
    gateways: Vec<usize>,
    streams: Vec<Stream>,
}

impl Selection {
    pub fn all(gateways: &[SocketAddr]) -> Self {
        Self { gateways: (0..gateways.len()).collect(), streams: STREAMS.into() }
    }

    pub fn only(&self, is_kept: impl Fn(Stream) -> bool) -> Self {
        Self {
            streams: self.streams.iter().copied().filter(|stream| is_kept(*stream)).collect(),
            ..self.clone()
        }
    }

    pub fn only_gateway(&self, gateway: usize) -> Self {
        Self { gateways: vec![gateway], ..self.clone() }
    }

    pub fn without_gateway(&self, gateway: usize) -> Self {
        Self {
            gateways: self.gateways.iter().copied().filter(|other| *other != gateway).collect(),
            ..self.clone()
        }
    }

    fn contains(&self, sample: &Sample) -> bool {
        self.gateways.contains(&sample.gateway) && self.streams.contains(&sample.stream)
    }
}

#[derive(Debug, Clone)]
enum Outcome {
    InFlight,
    /// With the body of the response, or the number of a [`Write`].
    Succeeded(String),
    Failed(String),
    /// Another application has responded.
    Misdirected,
    /// The client gave up after [`REQUEST_TIMEOUT`].
    TimedOut,
}

#[derive(Debug, Clone)]
struct Sample {
    gateway: usize,
    stream: Stream,
    began: Instant,
    duration: Duration,
    outcome: Outcome,
}

impl Sample {
    fn has_succeeded(&self) -> bool {
        matches!(self.outcome, Outcome::Succeeded(_))
    }

    fn ended(&self) -> Instant {
        self.began + self.duration
    }

    fn describe(&self, zero: Instant) -> String {
        let Self { gateway, stream, began, duration, outcome } = self;
        let at = seconds_since(zero, *began);
        let outcome = match outcome {
            Outcome::InFlight => "no response yet",
            Outcome::Misdirected => "the response of another application",
            Outcome::TimedOut => "no response",
            Outcome::Succeeded(text) | Outcome::Failed(text) => text,
        };
        format!("{stream:?} at gateway {gateway}, sent at {at:.1} s, after {duration:.1?}: {outcome}")
    }
}

fn seconds_since(zero: Instant, time: Instant) -> f64 {
    (time - zero).as_secs_f64() - (zero - time).as_secs_f64()
}

#[derive(Default)]
struct TrafficState {
    /// In the order in which they began.
    samples: Mutex<Vec<Sample>>,
    includes_idle: AtomicBool,
    is_stopped: AtomicBool,
}

/// The requests come from a thread of their own, since the injection of a fault blocks.
pub struct Traffic {
    state: Arc<TrafficState>,
    thread: thread::JoinHandle<()>,
}

impl Traffic {
    pub fn start(gateways: Vec<SocketAddr>) -> Self {
        let state = Arc::<TrafficState>::default();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let sending = send_all(state.clone(), gateways);
        Self { state, thread: thread::spawn(move || runtime.block_on(sending)) }
    }

    /// From now on, the idle applications get requests, too.
    pub fn include_idle(&self) {
        self.state.includes_idle.store(true, Relaxed);
    }

    /// Waits until each selected stream has had a run of successes that began after `since`. The run's first response must
    /// arrive within `limit`. The others take as long as this host needs.
    pub async fn serves(&self, selection: &Selection, since: Instant, limit: Duration) -> Result<(), String> {
        for gateway in &selection.gateways {
            for stream in &selection.streams {
                while !self.has_run((*gateway, *stream), since, limit)? {
                    tokio::time::sleep(INTERVAL).await;
                }
            }
        }
        Ok(())
    }

    /// Whether one client has had its run of successes. Fails when it is too late for one to begin.
    fn has_run(&self, client: (usize, Stream), since: Instant, limit: Duration) -> Result<bool, String> {
        let samples = self.state.samples.lock();
        let own = samples.iter().filter(|sample| (sample.gateway, sample.stream) == client);
        let mut run = 0;
        for sample in own.clone().filter(|sample| sample.began >= since) {
            match sample.outcome {
                Outcome::InFlight => {}
                Outcome::Succeeded(_) if run > 0 || sample.ended() <= since + limit => run += 1,
                _ => run = 0,
            }
            if run == RUN {
                return Ok(true);
            }
        }
        if run > 0 || since.elapsed() <= limit {
            return Ok(false);
        }
        let failed =
            own.clone().rfind(|sample| matches!(sample.outcome, Outcome::Failed(_) | Outcome::TimedOut));
        let example = failed.or_else(|| own.max_by_key(|sample| sample.began));
        let reason =
            example.map_or_else(|| format!("{client:?} has no requests"), |sample| sample.describe(since));
        Err(format!("not served within {limit:?}: {reason}"))
    }

    /// Waits for the requests in flight.
    pub fn stop(self) -> Samples {
        self.state.is_stopped.store(true, Relaxed);
        self.thread.join().expect("the requests are sent");
        Samples(std::mem::take(&mut *self.state.samples.lock()))
    }
}

async fn send_all(state: Arc<TrafficState>, gateways: Vec<SocketAddr>) {
    // Loading the host's root certificates is slow.
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).timeout(REQUEST_TIMEOUT);
    let client = client.build().expect("an HTTP client");
    let mut ticks = tokio::time::interval(INTERVAL / (STREAMS.len() * gateways.len()) as u32);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut requests = JoinSet::new();
    while !state.is_stopped.load(Relaxed) {
        for (stream, gateway) in
            STREAMS.into_iter().flat_map(|stream| (0..gateways.len()).map(move |gateway| (stream, gateway)))
        {
            ticks.tick().await;
            if matches!(stream, Stream::Idle(_)) && !state.includes_idle.load(Relaxed) {
                continue;
            }
            let began = Instant::now();
            let index = {
                let mut samples = state.samples.lock();
                let previous =
                    samples.iter().rfind(|sample| (sample.gateway, sample.stream) == (gateway, stream));
                if previous.is_some_and(|sample| matches!(sample.outcome, Outcome::InFlight)) {
                    continue;
                }
                samples.push(Sample {
                    gateway,
                    stream,
                    began,
                    duration: Duration::ZERO,
                    outcome: Outcome::InFlight,
                });
                samples.len() - 1
            };
            let (state, sent) = (state.clone(), send(client.clone(), gateways[gateway], stream));
            requests.spawn(async move {
                let outcome = sent.await;
                let sample = &mut state.samples.lock()[index];
                (sample.outcome, sample.duration) = (outcome, began.elapsed());
            });
        }
    }
    requests.join_all().await;
}

async fn send(client: reqwest::Client, gateway: SocketAddr, stream: Stream) -> Outcome {
    let number = if matches!(stream, Stream::Data(_)) { NEXT_WRITE.fetch_add(1, Relaxed) } else { 0 };
    let (application, request) = match stream {
        Stream::Data(write) => {
            (write.application(), client.post(format!("http://{gateway}/")).body(write.script(number)))
        }
        Stream::Stateless => ("hello", client.get(format!("http://{gateway}/"))),
        Stream::Call => ("caller", client.get(format!("http://{gateway}/get/hello"))),
        Stream::Linux => ("linux", client.post(format!("http://{gateway}/cgi-bin/slow"))),
        Stream::Counter => ("counter", client.post(format!("http://{gateway}/"))),
        Stream::Idle(name) => (name, client.get(format!("http://{gateway}/"))),
    };
    let exchange = async {
        let response = request.header("host", format!("{application}.test")).send().await?;
        reqwest::Result::Ok((response.status(), response.text().await?))
    };
    let is_success = |body: &str| match stream {
        // The caller responds with the status that it got.
        Stream::Call => body.starts_with("200 "),
        Stream::Data(write) => write.is_acknowledged(body),
        Stream::Linux => body == "done",
        _ => true,
    };
    match exchange.await {
        Ok((status, body)) if status == 200 && is_success(&body) => {
            Outcome::Succeeded(if number > 0 { number.to_string() } else { body })
        }
        Ok((status, _)) if status == 200 && stream == Stream::Linux => Outcome::Misdirected,
        Ok((status, body)) => Outcome::Failed(format!("{status} {}", body.trim_end())),
        Err(error) if error.is_timeout() => Outcome::TimedOut,
        Err(error) => Outcome::Failed(format!("{:#}", anyhow::Error::from(error.without_url()))),
    }
}

/// The requests of one fault. In each method, `zero` is the time of the fault.
pub struct Samples(Vec<Sample>);

impl Samples {
    fn selected<'a>(&'a self, selection: &'a Selection) -> impl Iterator<Item = &'a Sample> + Clone {
        self.0.iter().filter(|sample| selection.contains(sample))
    }

    /// Prints a line for each stream.
    pub fn print(&self, title: &str, selection: &Selection, zero: Instant) {
        for stream in &selection.streams {
            let selection = selection.only(|other| other == *stream);
            let samples = self.selected(&selection);
            let (succeeded, failed): (Vec<_>, Vec<_>) =
                samples.clone().partition(|sample| sample.has_succeeded());
            let slowest = succeeded.iter().map(|sample| sample.duration).max().unwrap_or_default();
            let gap = selection
                .gateways
                .iter()
                .map(|gateway| self.longest_gap(&selection.only_gateway(*gateway), zero))
                .max();
            let last = failed.last().map(|sample| format!("; the last: {:.240}", sample.describe(zero)));
            println!(
                "  {title} {:15} {:3} of {:4} failed, longest gap {:5.1} s, slowest success {:4.1} s{}",
                format!("{stream:?}"),
                failed.len(),
                samples.count(),
                gap.unwrap_or_default().as_secs_f64(),
                slowest.as_secs_f64(),
                last.unwrap_or_default()
            );
        }
    }

    /// The longest time without a successful response. It is never much below [`INTERVAL`].
    fn longest_gap(&self, selection: &Selection, zero: Instant) -> Duration {
        let samples = self.selected(selection);
        let begin =
            samples.clone().find(|sample| sample.ended() >= zero).map(|sample| sample.began.max(zero));
        let end = samples.clone().last().map(|sample| sample.began);
        let successes = samples.filter(|sample| sample.has_succeeded()).map(Sample::ended);
        let mut times: Vec<_> = successes.filter(|time| *time >= zero).chain(begin).chain(end).collect();
        times.sort_unstable();
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    pub fn first_failure(&self, selection: &Selection, zero: Instant) -> Option<String> {
        let failed = self.selected(selection).find(|sample| sample.began >= zero && !sample.has_succeeded());
        failed.map(|sample| format!("a request failed: {}", sample.describe(zero)))
    }

    pub fn first_without_response(&self, selection: &Selection, zero: Instant) -> Option<String> {
        let hung = self.selected(selection).find(|sample| matches!(sample.outcome, Outcome::TimedOut));
        hung.map(|sample| format!("a request hung: {}", sample.describe(zero)))
    }

    pub fn first_misdirected(&self, zero: Instant) -> Option<String> {
        let misdirected = self.0.iter().find(|sample| matches!(sample.outcome, Outcome::Misdirected));
        misdirected.map(|sample| sample.describe(zero))
    }

    /// The acknowledged writes to the data store, with their numbers.
    pub fn writes(&self) -> impl Iterator<Item = (Write, u64)> {
        self.0.iter().filter_map(|sample| match (sample.stream, &sample.outcome) {
            (Stream::Data(write), Outcome::Succeeded(number)) => {
                Some((write, number.parse().expect("a number")))
            }
            _ => None,
        })
    }

    /// The number of increments that were sent, and the values that the acknowledged ones have produced.
    pub fn increments(&self) -> (u64, Vec<u64>) {
        let increments = self.0.iter().filter(|sample| sample.stream == Stream::Counter);
        let value = |sample: &Sample| {
            let Outcome::Succeeded(body) = &sample.outcome else { return None };
            let number =
                body.strip_prefix("Visit number ").and_then(|rest| rest.split(',').next()?.parse().ok());
            Some(number.unwrap_or_else(|| panic!("no number in {body:?}")))
        };
        (increments.clone().count() as u64, increments.filter_map(value).collect())
    }
}
