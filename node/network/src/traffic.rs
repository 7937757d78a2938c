//! Counts the requests of pods and Services.
//!
//! WebAssembly containers of this process report their requests, however they arrive. For connections that are
//! forwarded to other servers, only the bytes are seen: a request begins when the client sends after the server, which
//! is right for HTTP/1.1 and most request-response protocols.
//!
//! Only requests that could wake a workload keep it awake. Direct ones, to the pod's own address, are counted apart.

use std::{
    collections::{BTreeSet, HashMap},
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, LazyLock, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use naru_model::{loopback, telemetry::workload_name};
use naru_protocol::dataplane::PodTraffic;
use naru_telemetry::{DurationsByStatus, PodRecorder, RequestCounts, TrafficSample};
use parking_lot::Mutex;

use super::Network;

/// The request counters of one pod, Service or route.
#[derive(Debug, Default)]
pub struct Traffic {
    /// That of a Service or route, with its histograms.
    name: OnceLock<(Arc<str>, DurationsByStatus)>,
    /// That of a pod on this node.
    recorder: OnceLock<Arc<PodRecorder>>,
    begun: AtomicU64,
    ended: AtomicU64,
    /// Direct requests, which are not part of `begun` and `ended`.
    direct_begun: AtomicU64,
    direct_ended: AtomicU64,
    errors: AtomicU64,
    response_micros: AtomicU64,
    /// The time of the last request activity, in milliseconds since [`START`]; 0 if there was none.
    seen_at: AtomicU64,
    /// Whether a container of the pod counts its requests here.
    has_counting_container: AtomicBool,
    /// Whether the pod also has a container whose requests are only counted where they are forwarded.
    has_other_container: AtomicBool,
    /// Set for a pod whose containers count their own requests, though this process forwards them over TCP.
    counted_ports: OnceLock<Box<CountedPorts>>,
    /// Whether a Service's pods keep no records. Their own nodes do not see the requests that this one forwards.
    records_remote_pods: AtomicBool,
    /// Stands for all pods of such a Service on other nodes, and has the recorder of their workload.
    remote_pods: OnceLock<Arc<Self>>,
}

#[derive(Debug, Default)]
struct CountedPorts {
    /// Locked for single statements.
    ports: Mutex<BTreeSet<u16>>,
    /// The requests that were forwarded to these ports. They only keep the pod awake.
    forwarded: Arc<Traffic>,
}

/// A request that ends without a response after this time counts as a timeout. Earlier, it may have been refused and sent elsewhere.
const HANGS_AFTER: Duration = Duration::from_secs(1);

/// When the process began to count.
pub(super) static START: LazyLock<Instant> = LazyLock::new(Instant::now);

impl Traffic {
    /// Makes these the counters of a Service, `NAMESPACE/NAME`, or of a route.
    pub fn set_name(&self, name: String) {
        self.name.get_or_init(|| (name.into(), DurationsByStatus::default()));
    }

    pub fn name(&self) -> Option<&Arc<str>> {
        self.name.get().map(|(name, _)| name)
    }

    /// Makes these the counters of a pod on this node.
    pub fn set_recorder(&self, recorder: &Arc<PodRecorder>) {
        self.recorder.get_or_init(|| recorder.clone());
    }

    pub(super) fn set_records_remote_pods(&self, is_recorded: bool) {
        self.records_remote_pods.store(is_recorded, Relaxed);
    }

    /// Records whether the pod's running containers count their own requests. To be called when one starts.
    pub fn record_containers(&self, some_count: bool, some_do_not: bool) {
        if some_count {
            self.has_counting_container.store(true, Relaxed);
            // Never reset: a count that is only sometimes complete would jump.
            self.has_other_container.fetch_or(some_do_not, Relaxed);
        }
    }

    /// Records that a container counts the requests to these ports itself, so that forwarding them counts none twice.
    pub fn record_counted_ports(&self, ports: &[u16]) {
        if !ports.is_empty() {
            self.counted_ports.get_or_init(Box::default).ports.lock().extend(ports);
        }
    }

    /// Counts requests that have begun, and those that have ended, with or without a response.
    pub fn add(&self, begun: u64, ended: u64) {
        self.begun.fetch_add(begun, Relaxed);
        self.ended.fetch_add(ended, Relaxed);
        if begun > 0 || ended > 0 {
            self.touch();
        }
    }

    /// As [`Self::add`], for requests that do not keep the pod awake.
    pub fn add_direct(&self, begun: u64, ended: u64) {
        self.direct_begun.fetch_add(begun, Relaxed);
        self.direct_ended.fetch_add(ended, Relaxed);
    }

    fn begin_at(&self, now: Instant) {
        self.begun.fetch_add(1, Relaxed);
        self.touch_at(now);
    }

    /// Records that the response began, this long after the request. Only HTTP has a `status`.
    pub fn record_response(&self, after: Duration, status: Option<u16>) {
        self.response_micros.fetch_add(after.as_micros() as u64, Relaxed);
        let Some(status) = status else { return };
        if let Some((_, durations)) = self.name.get() {
            durations.observe(status, after);
        }
        if status >= 500 {
            self.errors.fetch_add(1, Relaxed);
        }
    }

    fn end_at(&self, now: Instant) {
        self.ended.fetch_add(1, Relaxed);
        self.touch_at(now);
    }

    /// Records that the pod is in use, without a new request.
    pub(super) fn touch(&self) {
        self.touch_at(Instant::now());
    }

    fn touch_at(&self, now: Instant) {
        self.seen_at.store((now.duration_since(*START).as_millis() as u64).max(1), Relaxed);
    }

    /// The time of the last request activity, only for comparisons; 0 if there was none.
    pub fn last_seen(&self) -> u64 {
        let forwarded = self.counted_ports.get().map_or(0, |counted| counted.forwarded.last_seen());
        self.seen_at.load(Relaxed).max(forwarded)
    }

    pub fn counts(&self) -> RequestCounts {
        // Read first, so that it never exceeds the requests begun.
        let ended = self.ended.load(Relaxed) + self.direct_ended.load(Relaxed);
        let requests = self.begun.load(Relaxed) + self.direct_begun.load(Relaxed);
        RequestCounts {
            requests,
            errors: self.errors.load(Relaxed),
            active: requests.saturating_sub(ended),
            response_micros: self.response_micros.load(Relaxed),
        }
    }

    pub fn sample(&self, labels: Vec<(&'static str, String)>) -> TrafficSample {
        let durations = self.name.get().map(|(_, durations)| durations.snapshot()).unwrap_or_default();
        TrafficSample { labels, counts: self.counts(), durations }
    }

    /// Whether all of the pod's requests are counted here.
    fn is_complete(&self) -> bool {
        self.has_counting_container.load(Relaxed) && !self.has_other_container.load(Relaxed)
    }

    fn report(&self, (namespace, name): &(String, String)) -> PodTraffic {
        let RequestCounts { requests, errors, active, response_micros } = self.counts();
        PodTraffic {
            namespace: namespace.clone(),
            name: name.clone(),
            is_complete: self.is_complete(),
            requests,
            errors,
            active,
            response_micros,
            idle_millis: self.idle_millis(),
            is_idle: self.recorder.get().is_some_and(|pod| pod.is_idle()),
        }
    }

    /// The time since the last request that keeps the pod awake; 0 while one is in flight.
    fn idle_millis(&self) -> u64 {
        let is_busy = |traffic: &Self| traffic.ended.load(Relaxed) < traffic.begun.load(Relaxed);
        if is_busy(self) || self.counted_ports.get().is_some_and(|counted| is_busy(&counted.forwarded)) {
            return 0;
        }
        (START.elapsed().as_millis() as u64).saturating_sub(self.last_seen())
    }
}

/// A request in flight. It counts in several places, such as its pod and its Service.
pub struct ActiveRequest {
    counters: Arc<[Arc<Traffic>]>,
    began: Instant,
    /// Whether an HTTP response is still due.
    awaits_response: AtomicBool,
}

impl ActiveRequest {
    pub fn begin(counters: impl Into<Arc<[Arc<Traffic>]>>) -> Self {
        let (counters, began) = (counters.into(), Instant::now());
        counters.iter().for_each(|traffic| traffic.begin_at(began));
        Self { counters, began, awaits_response: AtomicBool::new(false) }
    }

    /// Makes this an HTTP request, which counts as an error if it hangs and never gets a response.
    pub fn expect_response(&self) {
        self.awaits_response.store(true, Relaxed);
    }

    /// Records that the response began, to a request that came by a gateway's `route` or otherwise. To be called once.
    pub fn record_response(&self, status: Option<u16>, route: Option<&str>) {
        self.awaits_response.store(false, Relaxed);
        let after = self.began.elapsed();
        for traffic in &*self.counters {
            traffic.record_response(after, status);
            if let (Some(pod), Some(status), false) = (traffic.recorder.get(), status, traffic.is_complete())
            {
                pod.record_forwarded(status, after, route);
            }
        }
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        let now = Instant::now();
        if *self.awaits_response.get_mut() && now.duration_since(self.began) >= HANGS_AFTER {
            self.record_response(Some(504), None);
        }
        self.counters.iter().for_each(|traffic| traffic.end_at(now));
    }
}

/// Detects requests in a connection's byte stream.
pub(super) struct RequestDetector {
    counters: Arc<[Arc<Traffic>]>,
    /// The request that waits for its response. Locked for single statements.
    pending: Mutex<Option<ActiveRequest>>,
}

impl RequestDetector {
    pub(super) fn new(counters: Arc<[Arc<Traffic>]>) -> Self {
        Self { counters, pending: Mutex::default() }
    }

    pub(super) fn client_says(&self, bytes: &[u8]) {
        let mut pending = self.pending.lock();
        if pending.is_none() && !bytes.is_empty() {
            *pending = Some(ActiveRequest::begin(Arc::clone(&self.counters)));
        }
    }

    pub(super) fn server_says(&self, bytes: &[u8]) {
        let pending = self.pending.lock().take();
        match pending {
            Some(request) => request.record_response(status_of(bytes), None),
            None => self.counters.iter().for_each(|traffic| traffic.touch()), // The response continues.
        }
    }
}

/// The status, if these bytes begin a response of HTTP/1.
fn status_of(bytes: &[u8]) -> Option<u16> {
    str::from_utf8(bytes.strip_prefix(b"HTTP/1.")?.get(2..5)?).ok()?.parse().ok()
}

/// The address by which a pod's requests are counted: the IPv4 one, even if they arrive over IPv6.
pub(super) fn counted_address(pod: IpAddr) -> IpAddr {
    loopback::ipv4(pod).map_or(pod, IpAddr::V4)
}

impl Network {
    /// The counters of the pod with this address.
    pub fn traffic(&self, pod: IpAddr) -> Arc<Traffic> {
        let pod = counted_address(pod);
        let known = self.shared.traffic.read().get(&pod).cloned();
        known.unwrap_or_else(|| {
            let mut all = self.shared.traffic.write();
            all.entry(pod).or_default().clone()
        })
    }

    /// The recorder of the pod with this address, if it is on this node.
    pub(super) fn recorder(&self, pod: IpAddr) -> Option<Arc<PodRecorder>> {
        self.shared.traffic.read().get(&counted_address(pod))?.recorder.get().cloned()
    }

    /// The counters for requests of a Service that are forwarded to this endpoint.
    pub fn counters(&self, service: &Arc<Traffic>, endpoint: SocketAddr) -> Arc<[Arc<Traffic>]> {
        let pod = self.traffic(endpoint.ip());
        if pod.recorder.get().is_none()
            && let Some(remote_pods) = self.remote_pods(service)
        {
            return Arc::new([pod, Arc::clone(service), remote_pods]);
        }
        let counted =
            pod.counted_ports.get().filter(|counted| counted.ports.lock().contains(&endpoint.port()));
        let forwarded = counted.map(|counted| Arc::clone(&counted.forwarded));
        Arc::new([forwarded.unwrap_or(pod), Arc::clone(service)])
    }

    /// The counters that record requests to a Service's pods on other nodes. `None` if these keep their own records.
    fn remote_pods(&self, service: &Traffic) -> Option<Arc<Traffic>> {
        let name = service.name().filter(|_| service.records_remote_pods.load(Relaxed))?;
        let (namespace, name) = name.split_once('/')?;
        Some(Arc::clone(service.remote_pods.get_or_init(|| {
            let recorder = self.telemetry().pod(namespace, &workload_name("Deployment", name), "");
            Arc::new(Traffic { recorder: recorder.into(), ..Traffic::default() })
        })))
    }

    /// Whether the pod with this address is being deleted. It may be waiting for its connections to close.
    pub fn is_terminating(&self, pod: IpAddr) -> bool {
        self.table().is_terminating(pod)
    }

    /// The request counts of all pods for which there is data. `here` maps the addresses of this node's pods to their
    /// namespace and name.
    pub fn traffic_of_pods(&self, here: &HashMap<IpAddr, (String, String)>) -> Vec<PodTraffic> {
        let behind_services = self.table().pods_by_address();
        let mut all = self.shared.traffic.write();
        for (address, _) in behind_services.iter().filter(|(_, pods)| pods.are_counted) {
            all.entry(*address).or_default(); // Local pods without requests are reported, too.
        }
        let mut reports = Vec::new();
        all.retain(|address, traffic| {
            let (local, service_pods) = (here.get(address), behind_services.get(address));
            let is_known = traffic.is_complete()
                || traffic.last_seen() > 0
                || service_pods.is_some_and(|pods| pods.are_counted);
            let others =
                service_pods.filter(|_| local.is_none()).into_iter().flat_map(|backend| &backend.names);
            let mut pods = local.into_iter().chain(others).peekable();
            if pods.peek().is_none() {
                return Arc::strong_count(traffic) > 1; // The pod is gone, but maybe not its last requests.
            }
            reports.extend(pods.filter(|_| is_known).map(|pod| traffic.report(pod)));
            true
        });
        reports
    }

    /// The requests to each Service that this process has forwarded, or served itself.
    pub fn traffic_of_services(&self) -> Vec<TrafficSample> {
        self.table().traffic_of_services()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_begins_when_the_client_speaks_after_the_server() {
        let traffic = Arc::new(Traffic::default());
        let report = || {
            let RequestCounts { requests, errors, active, .. } = traffic.counts();
            (requests, errors, active)
        };
        let detector = RequestDetector::new(Arc::new([traffic.clone()]));
        detector.client_says(b"POST / HTTP/1.1");
        detector.client_says(b"body");
        assert_eq!(report(), (1, 0, 1));
        detector.server_says(b"HTTP/1.1 200 OK");
        detector.server_says(b"HTTP/1.1 500 is only the body here");
        assert_eq!(report(), (1, 0, 0));
        detector.client_says(b"GET / HTTP/1.1");
        detector.server_says(b"HTTP/1.1 503 Service Unavailable");
        detector.client_says(b"GET / HTTP/1.1");
        drop(detector);
        assert_eq!(report(), (3, 1, 0));
    }

    #[test]
    fn a_request_that_its_container_counts_is_not_counted_again_and_keeps_the_pod_awake() {
        let (network, service, address) =
            (Network::new(), Arc::<Traffic>::default(), IpAddr::from([10, 5, 0, 9]));
        let pod = network.traffic(address);
        pod.record_counted_ports(&[8080]);
        let _request = ActiveRequest::begin(network.counters(&service, (address, 8080).into()));
        assert_eq!((pod.counts().requests, service.counts().requests), (0, 1));
        assert!(pod.last_seen() > 0 && pod.idle_millis() == 0);
        let _to_sidecar = ActiveRequest::begin(network.counters(&service, (address, 9000).into()));
        assert_eq!(pod.counts().requests, 1);
    }

    #[test]
    fn a_request_to_a_pod_without_records_is_recorded_once_wherever_the_pod_is() {
        let (network, service) = (Network::new(), Arc::<Traffic>::default());
        service.set_name("shop/web".into());
        let (local, remote) = (IpAddr::from([10, 5, 0, 9]), IpAddr::from([10, 5, 1, 9]));
        network.traffic(local).set_recorder(&network.telemetry().pod("shop", "deployment.web", "web-0"));
        let records = |pod: IpAddr| {
            let counters = network.counters(&service, (pod, 8080).into());
            let recorders = counters.iter().filter_map(|traffic| traffic.recorder.get());
            recorders.filter(|recorder| recorder.belongs_to("shop", "deployment.web")).count()
        };
        assert_eq!([records(local), records(remote)], [1, 0]);
        service.set_records_remote_pods(true);
        assert_eq!([records(local), records(remote)], [1, 1]);
    }

    #[test]
    fn a_pod_counts_all_of_its_requests_if_each_container_does() {
        let is_complete = |starts: &[(bool, bool)]| {
            let traffic = Traffic::default();
            for (some_count, some_do_not) in starts {
                traffic.record_containers(*some_count, *some_do_not);
            }
            traffic.is_complete()
        };
        assert!(!is_complete(&[]));
        assert!(!is_complete(&[(false, true)]));
        // An init container has exited before.
        assert!(is_complete(&[(false, true), (true, false)]));
        // A sidecar may be down for a while.
        assert!(!is_complete(&[(true, false), (true, true), (true, false)]));
    }
}
