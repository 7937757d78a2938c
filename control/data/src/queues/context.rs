//! All that the tasks of one dispatcher share.

use std::sync::Arc;

use naru_shares::{PerNamespace, Pool};
use naru_store::Store;
use tokio::sync::Semaphore;

use super::roster::Roster;
use crate::{consumers::Consumers, rows::Rows, tenant::Tenant};

/// The bodies in flight, of all namespaces.
const BYTES_IN_FLIGHT: u64 = 64 << 20;
/// With this reserve, one namespace gets a third of the bytes, and each further one a third of the rest.
const RESERVED_BYTES: u64 = 48 << 20;
/// The least that a delivery counts as, which bounds their number to 4,096.
pub const MIN_DELIVERY_BYTES: u32 = 16 << 10;
/// The batches that the workers of a namespace write at once. They are not under its write rate.
const WRITES_PER_NAMESPACE: usize = 4;

/// Finds a namespace by its name.
pub type Tenants = Arc<dyn Fn(&str) -> Option<Tenant> + Send + Sync>;

pub struct Context {
    pub rows: Rows,
    pub objects: Store,
    pub roster: Arc<Roster>,
    pub consumers: Arc<dyn Consumers>,
    pub tenants: Tenants,
    pub bytes_in_flight: Pool,
    writes: PerNamespace<Semaphore>,
}

impl Context {
    pub fn new(
        rows: Rows,
        objects: Store,
        roster: Arc<Roster>,
        consumers: Arc<dyn Consumers>,
        tenants: Tenants,
    ) -> Self {
        let bytes_in_flight = Pool::with_reserve("bytes of deliveries", BYTES_IN_FLIGHT, RESERVED_BYTES);
        Self { rows, objects, roster, consumers, tenants, bytes_in_flight, writes: PerNamespace::new() }
    }

    /// The permits to write, for which a namespace's workers take turns.
    pub fn writes(&self, namespace: &str) -> Arc<Semaphore> {
        self.writes.get_or_insert_with(namespace, || Semaphore::new(WRITES_PER_NAMESPACE))
    }
}
