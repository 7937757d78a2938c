//! Refuses the requests of a loop of calls, before they take an instance.
//!
//! A limit on depth is not enough: a handler that calls itself twice, or retries once, would send billions of requests within
//! it. So a container also counts the recursive requests of each chain.

use std::time::{Duration, Instant};

use naru_records::CallChain;
use naru_wasm_engine::CallLoop;
use parking_lot::Mutex;

/// Maximum number of recursive requests that a container serves for one chain.
const MAX_RECURSIVE: u32 = 128;
/// Maximum number of chains that are counted.
const MAX_CHAINS: usize = 512;
/// A chain's count is dropped after this time without a request.
const EXPIRY: Duration = Duration::from_mins(1);

/// The recursive chains of one container. Locked only briefly.
#[derive(Default)]
pub struct CallLoops(Mutex<Vec<ChainCount>>);

struct ChainCount {
    id: u64,
    requests: u32,
    last_seen: Instant,
}

impl CallLoops {
    /// Counts a request that has arrived with `chain`.
    pub fn admit(&self, chain: &CallChain, now: Instant) -> Result<(), CallLoop> {
        if chain.is_too_deep() {
            return Err(CallLoop::TooDeep(chain.clone()));
        }
        if chain.is_recursive() && self.count(chain.id(), now) > MAX_RECURSIVE {
            return Err(CallLoop::TooWide { chain: chain.clone(), limit: MAX_RECURSIVE });
        }
        Ok(())
    }

    fn count(&self, id: u64, now: Instant) -> u32 {
        let mut chains = self.0.lock();
        chains.retain(|chain| now.saturating_duration_since(chain.last_seen) < EXPIRY);
        if let Some(chain) = chains.iter_mut().find(|chain| chain.id == id) {
            (chain.requests, chain.last_seen) = (chain.requests.saturating_add(1), now);
            return chain.requests;
        }
        // Clients can begin any number of chains, so a full list must neither refuse requests nor forget the largest loops.
        let new = ChainCount { id, requests: 1, last_seen: now };
        if chains.len() < MAX_CHAINS {
            chains.push(new);
        } else if let Some(least) = chains.iter_mut().min_by_key(|chain| (chain.requests, chain.last_seen)) {
            *least = new;
        }
        1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loop_that_fans_out_ends_while_other_chains_are_served() {
        let (loops, now) = (CallLoops::default(), Instant::now());
        let (mut waiting, mut served) = (vec![CallChain::begin()], 0);
        while let Some(chain) = waiting.pop().filter(|_| served < 1000) {
            if loops.admit(&chain, now).is_ok() {
                served += 1;
                waiting.extend([chain.with_call("app"), chain.with_call("app")]);
            }
            for _ in 0..10 {
                let other = (0..4).fold(CallChain::begin(), |chain, _| chain.with_call("app"));
                loops.admit(&other, now).unwrap();
            }
        }
        assert_eq!(served, 1 + 2 + 4 + 8 + MAX_RECURSIVE);
        assert_eq!(loops.0.lock().len(), MAX_CHAINS);
        loops.count(0, now + EXPIRY);
        assert_eq!(loops.0.lock().len(), 1);
    }
}
