//! Keeps the history of this member's clock, on disk as well, and adds the other members' clocks to it.
//!
//! The stores have timestamps of all members. One whose clock is behind writes timestamps that look old, so each member
//! publishes its time, and the others note it if it differs from theirs.
//!
//! A member needs up to a minute after its start to follow the majority's clock. A wrong clock on a host without a member goes
//! unnoticed.

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    time::Duration,
};

use naru_apimachinery::ApiClient;
use naru_clock::{Clock, SAVE_INTERVAL, UnixMillis};
use naru_store::Store;
use naru_tasks::Supervisor;
use tokio::time::{Instant, sleep, timeout};

use crate::alerts::config_maps;

/// Has the time of each member's clock under its name, in milliseconds since 1970.
const MEMBER_CLOCKS: &str = "naru-member-clocks";
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// The interval for publishing the time, unless the clock jumps.
const PUBLISH_INTERVAL: Duration = Duration::from_mins(1);

/// Continues the saved history. Call it before anything can be deleted.
pub(crate) fn start(data_dir: &Path, supervisor: &Supervisor) {
    Clock::system().resume_from(data_dir);
    Clock::system().set_others_unheard(true);
    let dir = data_dir.to_owned();
    supervisor.keep_endless("history of the clock", move || keep_saved(dir.clone()));
}

/// Exchanges the time with the other members.
pub(crate) fn share(client: &ApiClient, member: &str, supervisor: &Supervisor) {
    let (store, name) = (client.store().clone(), member.to_owned());
    supervisor.keep_endless("clocks of the members", move || follow_members(store.clone(), name.clone()));
    let (client, name) = (client.clone(), member.to_owned());
    supervisor.keep_endless("time of this member", move || publish(client.clone(), name.clone()));
}

/// Waits until the clock has made more than `jumps` jumps.
pub(crate) async fn jumped(jumps: u64) {
    while Clock::system().history().jumps() == jumps {
        sleep(READ_INTERVAL).await;
    }
}

async fn keep_saved(dir: PathBuf) {
    loop {
        let (saved, dir) = (Clock::system().history(), dir.clone());
        let _ = tokio::task::spawn_blocking(move || Clock::system().save_in(&dir)).await;
        let outdated = async {
            while !Clock::system().history().has_step_since(&saved) {
                sleep(READ_INTERVAL).await;
            }
        };
        let _ = timeout(SAVE_INTERVAL, outdated).await;
        if Clock::system().history().jumps() != saved.jumps() {
            tracing::warn!("this host's clock was set; retention goes by the time that has really passed");
        }
    }
}

async fn publish(client: ApiClient, member: String) {
    loop {
        let history = Clock::system().history();
        let is_published = client.store().members().len() > 1
            && config_maps::set(&client, MEMBER_CLOCKS, &member, Some(history.now().to_string())).await;
        let delay = if is_published { PUBLISH_INTERVAL } else { READ_INTERVAL };
        let _ = timeout(delay, jumped(history.jumps())).await;
    }
}

async fn follow_members(store: Store, own_name: String) {
    let published = || {
        let times = config_maps::get(&store.snapshot(), MEMBER_CLOCKS).and_then(|map| map.data);
        let others = times.into_iter().flatten().filter(|(name, _)| *name != own_name);
        others
            .filter_map(|(name, time)| Some((name, time.parse().ok()?)))
            .collect::<HashMap<String, UnixMillis>>()
    };
    // The times that are there at the start have an unknown age.
    let (mut known, mut readings) = (published(), HashMap::<String, (UnixMillis, Instant)>::new());
    loop {
        Clock::system().set_others_unheard(store.members().len() > 1 && readings.is_empty());
        sleep(READ_INTERVAL).await;
        let latest = published();
        let changed = latest.iter().filter(|(name, time)| known.get(*name) != Some(*time));
        readings.extend(changed.map(|(name, time)| (name.clone(), (*time, Instant::now()))));
        readings.retain(|_, reading| reading.1.elapsed() < 2 * PUBLISH_INTERVAL);
        let times: Vec<_> = readings
            .values()
            .map(|(time, seen)| time.saturating_add(seen.elapsed().as_millis() as u64))
            .collect();
        for time in &times {
            Clock::system().observe_other(*time);
        }
        Clock::system().observe_majority(&times, store.members().len());
        known = latest;
    }
}
