//! `naru:rate-limit`: counts calls by key in fixed windows, for all instances of a container.
//!
//! Its definition is in the JavaScript interpreter's `rate-limit.wit`.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, RandomState},
    sync::Arc,
    time::SystemTime,
};

use naru_wasm_engine::{Capability, ContainerContext, Environment, Guest, Linkers, SettingsError};
use parking_lot::Mutex;
use wasmtime::{StoreContextMut, component::WasmStr};

/// In seconds.
const PERIODS: [u32; 2] = [10, 60];
/// The most keys with a count of their own in a window. Further ones share as many counts, so that visitors who make up keys
/// neither fill the memory nor escape the limit.
const MAX_KEYS: usize = 1 << 14;

/// The counts behind a Worker's binding for rate limits.
pub struct RateLimits;

#[derive(Default)]
pub struct Counters {
    hasher: RandomState,
    /// One for each of [`PERIODS`]. Locked for one look-up.
    windows: [Mutex<Window>; PERIODS.len()],
}

#[derive(Default)]
struct Window {
    /// The number of periods since 1970.
    number: u64,
    /// By the hash of the key.
    counts: HashMap<u64, u32>,
}

impl Capability for RateLimits {
    type Container = Counters;
    type Instance = Arc<Counters>;
    const IMPORTS: &[&str] = &["naru:rate-limit/"];

    fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
        linkers.components.instance("naru:rate-limit/counters@0.1.0")?.func_wrap("admit", admit)
    }

    fn configure(_: &Arc<ContainerContext>) -> Result<Counters, SettingsError> {
        Ok(Counters::default())
    }

    fn instantiate(counters: &Arc<Counters>, _: &Arc<Environment>) -> Arc<Counters> {
        counters.clone()
    }
}

fn admit(
    mut store: StoreContextMut<'_, Guest>,
    (key, limit, period, delta): (WasmStr, u32, u32, u32),
) -> wasmtime::Result<(bool,)> {
    let counters = store.data_mut().state::<RateLimits>().clone();
    let index = PERIODS.iter().position(|known| *known == period);
    let index = index.ok_or_else(|| wasmtime::format_err!("a rate limit cannot have the period {period}"))?;
    let hash = counters.hasher.hash_one(key.to_str(&store)?);
    let number = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() / u64::from(period);
    Ok((counters.windows[index].lock().admit(number, hash, limit, delta),))
}

impl Window {
    /// Adds `delta` to the key's count in the window `number`, if that is below `limit`. Returns whether it was.
    fn admit(&mut self, number: u64, hash: u64, limit: u32, delta: u32) -> bool {
        if self.number != number {
            *self = Self { number, counts: HashMap::new() };
        }
        let is_shared = self.counts.len() >= MAX_KEYS && !self.counts.contains_key(&hash);
        let count = self.counts.entry(if is_shared { hash % MAX_KEYS as u64 } else { hash }).or_default();
        let is_admitted = *count < limit;
        if is_admitted {
            *count = count.saturating_add(delta);
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_limited_until_the_next_window_however_many_others_there_are() {
        let mut window = Window::default();
        assert_eq!([1, 2, 1].map(|delta| window.admit(7, u64::MAX, 3, delta)), [true, true, false]);
        for other in 0..4 * MAX_KEYS as u64 {
            window.admit(7, (1 << 32) + other, 100, 1);
        }
        assert!(window.counts.len() <= 2 * MAX_KEYS);
        assert!(!window.admit(7, u64::MAX, 3, 1));
        assert!(window.admit(8, u64::MAX, 3, 1));
    }
}
