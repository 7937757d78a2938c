//! Counters of dispatched and rejected requests, per FlowSchema.

use std::sync::atomic::{AtomicU64, Ordering};

use super::level::SeatError;

/// Monotonic request counters for one FlowSchema at one priority level.
#[derive(Debug, Default)]
pub struct Counts {
    dispatched: AtomicU64,
    refused: [AtomicU64; 3],
}

impl Counts {
    /// Counts one request as dispatched or rejected.
    pub(super) fn record<T>(&self, outcome: &Result<T, SeatError>) {
        let count = match outcome {
            Ok(_) => &self.dispatched,
            Err(why) => &self.refused[*why as usize],
        };
        count.fetch_add(1, Ordering::Relaxed);
    }

    /// Number of requests that got their seats.
    pub fn dispatched(&self) -> u64 {
        self.dispatched.load(Ordering::Relaxed)
    }

    /// Number of requests that got no seat, by the `reason` label of Kubernetes' metrics.
    pub fn rejected(&self) -> [(&'static str, u64); 3] {
        [SeatError::NoSeat, SeatError::QueueFull, SeatError::TimedOut]
            .map(|why| (why.reason(), self.refused[why as usize].load(Ordering::Relaxed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_outcome_of_a_request_is_counted_separately() {
        let counts = Counts::default();
        for outcome in [Ok(()), Ok(()), Err(SeatError::QueueFull), Err(SeatError::TimedOut)] {
            counts.record(&outcome);
        }
        assert_eq!(counts.dispatched(), 2);
        assert_eq!(counts.rejected(), [("concurrency-limit", 0), ("queue-full", 1), ("time-out", 1)]);
    }
}
