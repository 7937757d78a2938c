//! Remembers the databases that have lost restore points early, until that is reported.

use std::{collections::BTreeSet, sync::Arc};

use naru_data_client::databases::DatabaseName;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::layout;

#[derive(Default)]
pub struct ShortenedHistories {
    /// The names of namespaces and spaces. The mutex is never held over `.await`.
    spaces: Mutex<BTreeSet<(Arc<str>, Arc<str>)>>,
    added: Notify,
}

impl ShortenedHistories {
    pub fn add(&self, namespace: &Arc<str>, space: &Arc<str>) {
        self.spaces.lock().insert((namespace.clone(), space.clone()));
        self.added.notify_one();
    }

    /// Waits for an addition, and removes all databases. Each comes with the name of its namespace.
    pub async fn take(&self) -> Vec<(Arc<str>, DatabaseName)> {
        self.added.notified().await;
        let spaces = std::mem::take(&mut *self.spaces.lock());
        spaces.into_iter().filter_map(|(namespace, space)| Some((namespace, layout::name(&space)?))).collect()
    }
}
