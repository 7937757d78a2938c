//! Decides whether an instance's read may share the confirmation of an earlier call. Pure.
//!
//! **Invariant:** it may only if that confirmation was requested after the instance's last input. So the read sees every write
//! of which the guest can have heard. The results of another database, and errors, are inputs, too. The clock only ends the
//! sharing sooner, so that a loop of reads sees new writes.

use std::time::{Duration, Instant};

use naru_sqlite_vfs::Freshness;

/// The time for which a confirmation is shared, from the end of its call.
const MAX_AGE: Duration = Duration::from_millis(100);

#[derive(Default)]
pub struct SharedReads {
    /// The database of the last call that has begun or ended.
    label: String,
    /// Counts the changes of `label`, and the calls that have ended without evidence.
    sql_inputs: u64,
    confirmed: Option<(InputCounts, Instant)>,
}

/// The inputs that an instance has had at the start of a call.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct InputCounts {
    /// See `Guest::input_count`.
    guest: Option<u64>,
    sql: u64,
}

impl SharedReads {
    pub fn begin(&mut self, label: &str, guest: Option<u64>) -> InputCounts {
        self.switch_to(label);
        InputCounts { guest, sql: self.sql_inputs }
    }

    pub fn may_share(&self, inputs: InputCounts, now: Instant) -> bool {
        inputs.guest.is_some()
            && self.confirmed.is_some_and(|(before, at)| before == inputs && now < at + MAX_AGE)
    }

    /// `inputs` is the result of the call's [`Self::begin`].
    pub fn end(&mut self, label: &str, inputs: InputCounts, freshness: Freshness, now: Instant) {
        self.switch_to(label);
        match freshness {
            Freshness::Confirmed => self.confirmed = Some((inputs, now)),
            Freshness::Shared => {}
            Freshness::Unknown => self.sql_inputs += 1,
        }
    }

    fn switch_to(&mut self, label: &str) {
        if self.label != label {
            label.clone_into(&mut self.label);
            self.sql_inputs += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether the read has shared a confirmation.
    fn read(reads: &mut SharedReads, label: &str, guest: Option<u64>, now: Instant) -> bool {
        let inputs = reads.begin(label, guest);
        let shares = reads.may_share(inputs, now);
        reads.end(label, inputs, if shares { Freshness::Shared } else { Freshness::Confirmed }, now);
        shares
    }

    #[test]
    fn reads_share_until_an_input_another_database_or_the_time_limit() {
        let (mut reads, start) = (SharedReads::default(), Instant::now());
        for (label, guest, milliseconds, shares) in [
            ("a", Some(1), 0, false),
            ("a", Some(1), 99, true),
            ("a", Some(1), 100, false),
            ("a", Some(1), 100, true),
            ("a", Some(2), 100, false),
            ("b", Some(2), 100, false),
            ("a", Some(2), 100, false),
            ("a", None, 100, false),
            ("a", None, 100, false),
        ] {
            let now = start + Duration::from_millis(milliseconds);
            assert_eq!(read(&mut reads, label, guest, now), shares, "{label} {guest:?} {milliseconds}");
        }
    }

    #[test]
    fn a_confirmation_that_was_in_flight_during_an_input_is_not_shared() {
        for (label, freshness, shares) in [
            ("a", Freshness::Shared, true),
            ("a", Freshness::Unknown, false),
            ("b", Freshness::Confirmed, false),
        ] {
            let (mut reads, now) = (SharedReads::default(), Instant::now());
            let (other, own) = (reads.begin(label, Some(1)), reads.begin("a", Some(1)));
            reads.end(label, other, freshness, now);
            reads.end("a", own, Freshness::Confirmed, now);
            assert_eq!(read(&mut reads, "a", Some(1), now), shares, "{label} {freshness:?}");
        }
    }
}
