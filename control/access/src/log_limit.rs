//! A rate limit for log lines about events that may happen a thousand times a second.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Minimum interval between two log lines.
const EVERY: Duration = Duration::from_mins(1);

/// Counts events and decides when to log them.
#[derive(Debug, Default)]
pub struct LogLimiter {
    /// The number of events since the last log line, and the time of that line. The lock is held only briefly.
    state: Mutex<(u64, Option<Instant>)>,
}

impl LogLimiter {
    /// Counts an event. Returns the number of events since the last log line if it is time for another one.
    pub fn count_event(&self) -> Option<u64> {
        let mut state = self.state.lock();
        let (count, logged_at) = &mut *state;
        *count += 1;
        if logged_at.is_some_and(|when| when.elapsed() < EVERY) {
            return None;
        }
        *logged_at = Some(Instant::now());
        Some(std::mem::take(count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_event_is_logged_and_repetitions_as_a_periodic_count() {
        let limiter = LogLimiter::default();
        assert_eq!(limiter.count_event(), Some(1));
        assert_eq!((0..5).find_map(|_| limiter.count_event()), None);
        let long_ago = Instant::now().checked_sub(EVERY);
        limiter.state.lock().1 = long_ago;
        assert_eq!(limiter.count_event(), Some(6));
    }
}
