//! Keeps other writers away from a database while a large transaction runs.
//!
//! Unlike the lock, a reservation is stored, so minutes of work survive a change of the leader. Safety does not depend on it.

use std::{sync::Arc, time::Duration};

use naru_data_client::{Error, Id, UnixMillis, databases::RESERVATION_SILENCE};

use super::{
    database::Database,
    layout::{DatabaseState, Reservation},
};
use crate::rows::Rows;

/// Writers wait for a reservation up to this age in milliseconds. Then they fail at once, or they would occupy the instances
/// that readers need.
const MAX_AWAITED_AGE: u64 = 4000;
/// The delay of the response to a writer that waits. It tries again at once.
const POLL_DELAY: Duration = Duration::from_millis(100);

/// Fails if a writer must give up the lock that it has just taken. [`Error::Conflict`] makes it try again.
///
/// It waits with the lock, so that it comes before the next transaction of a task that works in batches.
pub async fn admit_writer(rows: &Rows, namespace: &Arc<str>, space: &Arc<str>) -> Result<(), Error> {
    let check = || -> Result<(), Error> {
        let (database, now) = (Database::load(rows.local()?, namespace, space)?, rows.clock.now());
        let Some(reservation) = database.reservation(now) else { return Ok(()) };
        let error = database.locked(reservation, now);
        Err(if now.abs_diff(reservation.since) > MAX_AWAITED_AGE {
            error
        } else {
            Error::Conflict(error.to_string())
        })
    };
    let result = check();
    if !matches!(result, Err(Error::Conflict(_))) {
        return result;
    }
    // The client repeats its request after a conflict, so this delay keeps it from spinning.
    tokio::time::sleep(POLL_DELAY).await;
    check()
}

impl DatabaseState {
    /// Whether `commit` is that of the large transaction that has reserved the head.
    pub fn is_reserved_for(&self, commit: Id) -> bool {
        self.reservation.is_some_and(|reservation| reservation.commit == commit)
    }

    /// Begins or renews a reservation.
    pub fn reserve(&mut self, commit: Id, now: UnixMillis) {
        let own = self.reservation.filter(|reservation| reservation.commit == commit);
        // After a release, the state must differ from that before the reservation.
        self.last_number += u64::from(own.is_none());
        self.reservation =
            Some(Reservation { commit, since: own.map_or(now, |own| own.since), renewed: now });
    }
}

impl Database {
    /// Fails if a transaction other than `commit` has reserved the head.
    pub fn check_reservation(&self, commit: Id, now: UnixMillis) -> Result<(), Error> {
        let other = self.reservation(now).filter(|reservation| reservation.commit != commit);
        other.map_or(Ok(()), |other| Err(self.locked(other, now)))
    }

    fn reservation(&self, now: UnixMillis) -> Option<Reservation> {
        let silence = |reservation: &Reservation| Duration::from_millis(now.abs_diff(reservation.renewed));
        self.state.reservation.filter(|reservation| silence(reservation) <= RESERVATION_SILENCE)
    }

    /// The text begins with that of `SQLITE_BUSY`, which libraries look for.
    fn locked(&self, reservation: Reservation, now: UnixMillis) -> Error {
        Error::Locked(format!(
            "database is locked: a restore, a migration, a task or `naru db sql` has been changing {} for {} s; reads go on, and \
             writes work again when it has finished",
            self.name(),
            now.saturating_sub(reservation.since) / 1000
        ))
    }
}
