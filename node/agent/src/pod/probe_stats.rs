//! The results of a container's probe, over all runs of the container.

use prometheus_client::metrics::{counter::Counter, histogram::Histogram};

use super::pod_view::ProbeKind;

/// The upper bounds of buckets, in seconds. There are few, because each is a series for every probe of the node.
const BUCKETS: [f64; 6] = [0.005, 0.025, 0.1, 0.5, 1.0, 5.0];

#[derive(Debug)]
pub struct ProbeStats {
    pub container: String,
    pub kind: ProbeKind,
    pub successful: Counter,
    pub failed: Counter,
    /// Attempts that could not be made.
    pub unknown: Counter,
    pub seconds: Histogram,
}

impl ProbeStats {
    pub fn new(container: &str, kind: ProbeKind) -> Self {
        Self {
            container: container.to_owned(),
            kind,
            successful: Counter::default(),
            failed: Counter::default(),
            unknown: Counter::default(),
            seconds: Histogram::new(BUCKETS),
        }
    }
}
