//! Remembers the old versions that are being read, so that an export or a restore does not lose its version midway.

use std::{collections::HashMap, sync::Arc};

use naru_data_client::UnixMillis;
use parking_lot::Mutex;

use super::retention::{HOUR, RECENT};

/// The longest time for which reads keep a version.
pub const MAX_PIN: u64 = HOUR;
/// Pins of each [`Purpose`] in a namespace. Further versions expire as if nobody read them.
const MAX_PINS: usize = 64;

/// The pins of each namespace. The mutex is never held over `.await`.
#[derive(Default)]
pub struct Pins(Mutex<HashMap<Arc<str>, Vec<Pin>>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Gives way to a write at a full quota. An export can start again at the head.
    Read,
    /// Never gives way: the restore's own copy may be what fills the quota.
    Restore,
}

struct Pin {
    space: Arc<str>,
    number: u64,
    purpose: Purpose,
    first_read: UnixMillis,
    last_read: UnixMillis,
}

impl Pins {
    pub fn touch(
        &self,
        namespace: &Arc<str>,
        space: &Arc<str>,
        number: u64,
        purpose: Purpose,
        now: UnixMillis,
    ) {
        let mut namespaces = self.0.lock();
        let pins = namespaces.entry(namespace.clone()).or_default();
        pins.retain(|pin| pin.is_read(now));
        let is_it = |pin: &Pin| pin.number == number && pin.purpose == purpose && pin.space == *space;
        if let Some(index) = pins.iter().position(is_it) {
            pins[index].last_read = now;
        } else if pins.iter().filter(|pin| pin.purpose == purpose).count() < MAX_PINS {
            pins.push(Pin { space: space.clone(), number, purpose, first_read: now, last_read: now });
        }
    }

    /// Ends the pin of a restore that is complete.
    pub fn release(&self, namespace: &str, space: &str, number: u64) {
        if let Some(pins) = self.0.lock().get_mut(namespace) {
            pins.retain(|pin| pin.purpose == Purpose::Read || pin.number != number || *pin.space != *space);
        }
    }

    /// The numbers of a database's pinned versions. With `is_urgent`, only the sources of restores.
    pub fn pinned(&self, namespace: &str, space: &str, is_urgent: bool, now: UnixMillis) -> Vec<u64> {
        let holds = |pin: &&Pin| {
            *pin.space == *space
                && pin.is_read(now)
                && now.abs_diff(pin.first_read) <= MAX_PIN
                && (pin.purpose == Purpose::Restore || !is_urgent)
        };
        self.0.lock().get(namespace).into_iter().flatten().filter(holds).map(|pin| pin.number).collect()
    }

    /// Forgets the namespaces whose reads have finished.
    pub fn tidy(&self, now: UnixMillis) {
        self.0.lock().retain(|_, pins| pins.iter().any(|pin| pin.is_read(now)));
    }
}

impl Pin {
    fn is_read(&self, now: UnixMillis) -> bool {
        now.abs_diff(self.last_read) <= RECENT
    }
}
