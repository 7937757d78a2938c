//! A token bucket for each namespace's writes, so that one cannot take the whole log and disk.

use std::{collections::HashMap, sync::Arc, time::Duration};

use naru_data_client::Error;
use parking_lot::Mutex;
use tokio::time::Instant;

const BYTES_PER_SECOND: u64 = 32 << 20;
/// The size of the bucket, as the time in which it fills. It covers the largest transaction.
const BURST: Duration = Duration::from_secs(2);
/// The size that a small write counts as.
const MIN_BYTES: usize = 1 << 10;
/// The longest wait. It covers a namespace's whole budget of requests in flight, so writers slow down, and rarely fail.
const MAX_WAIT: Duration = Duration::from_secs(2);

/// The time at which each bucket is full again, by the uid of the namespace.
#[derive(Default)]
pub struct WriteRates(Mutex<HashMap<Arc<str>, Instant>>);

impl WriteRates {
    /// Charges a write to the namespace with this uid, and returns the time that it must wait.
    pub fn charge(&self, uid: &Arc<str>, bytes: usize, now: Instant) -> Result<Duration, Error> {
        let cost = Duration::from_nanos(bytes.max(MIN_BYTES) as u64 * 1_000_000_000 / BYTES_PER_SECOND);
        let mut buckets = self.0.lock();
        let known = buckets.get(uid).copied();
        if known.is_none() {
            buckets.retain(|_, full_at| *full_at > now);
        }
        let full_at = known.map_or(now, |full_at| full_at.max(now)) + cost;
        let wait = full_at.duration_since(now).saturating_sub(BURST);
        if wait > MAX_WAIT {
            return Err(Error::QuotaExceeded(format!(
                "the namespace exceeds its write rate of {} MiB a second; write less at once, and try again",
                BYTES_PER_SECOND >> 20
            )));
        }
        buckets.insert(uid.clone(), full_at);
        Ok(wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_wait_after_the_burst_and_then_fail_for_their_own_namespace_only() {
        let (rates, start) = (WriteRates::default(), Instant::now());
        let charge = |uid: &str, second| {
            let wait = rates.charge(&Arc::from(uid), 32 << 20, start + Duration::from_secs(second));
            wait.ok().map(|wait| wait.as_secs())
        };
        assert_eq!([0; 5].map(|second| charge("shop", second)), [Some(0), Some(0), Some(1), Some(2), None]);
        assert_eq!(charge("blog", 0), Some(0));
        // The refused write has cost nothing.
        assert_eq!(charge("shop", 1), Some(2));
        assert_eq!(charge("shop", 60), Some(0));
    }
}
