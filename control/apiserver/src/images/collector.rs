//! Removes the images of a namespace when nothing has named them for a while, or with the namespace. Also removes
//! superseded images that no version needs.
//!
//! The delay covers the time between an upload and the first object that names it, and objects that are deleted and
//! created again. It is measured in the leader's memory, so that it starts anew after a restart or a restore, and no
//! clock can shorten it.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use naru_model::image_name;
use naru_store::{Revision, Scope, Snapshot};

use super::{
    entry::LibraryImage,
    error::LibraryError,
    library::ImageLibrary,
    namespaced::{self, NAMESPACES},
    superseded,
};

/// How long an image stays unused before it is removed.
const DELAY: Duration = Duration::from_mins(10);
/// The same while the leader's disk is almost full.
const SHORT_DELAY: Duration = Duration::from_mins(2);
/// The interval between searches for unused images.
const PERIOD: Duration = Duration::from_mins(1);
/// The shortest interval between checks for deleted namespaces.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// The garbage collector for images. For the leader.
pub struct Collector {
    library: Arc<ImageLibrary>,
    /// When each unused image was first seen so, by the revision of its upload. Uploading it again starts a new delay.
    unused_since: HashMap<Revision, Instant>,
    delay: Duration,
}

impl Collector {
    pub fn new(library: Arc<ImageLibrary>) -> Self {
        Self { library, unused_since: HashMap::new(), delay: DELAY }
    }

    /// Never returns.
    pub async fn run(mut self) {
        let (store, mut due) = (self.library.store.clone(), Instant::now() + PERIOD);
        loop {
            let since = store.snapshot().revision();
            let mut outcome = self.remove_orphans().await;
            if Instant::now() >= due {
                self.delay = if self.library.is_short_of_space() { SHORT_DELAY } else { DELAY };
                outcome = outcome.and(self.remove_unused(Instant::now()).await);
                due = Instant::now() + PERIOD;
            }
            if let Err(error) = outcome {
                tracing::warn!(%error, "cannot remove unused images; trying again within a minute");
            }
            tokio::time::sleep(MIN_INTERVAL).await;
            if let Ok(mut namespaces) = store.watch(Scope::all(NAMESPACES), since) {
                let _ = tokio::time::timeout_at(due.into(), namespaces.next()).await;
            }
        }
    }

    /// Removes the images of namespaces that are deleted.
    async fn remove_orphans(&self) -> Result<(), LibraryError> {
        let view = self.library.store.snapshot();
        let mut images = namespaced::images(&view, None);
        images.retain(|(image, _)| namespaced::uid(&view, namespace_of(image)).ok() != image.namespace_uid);
        self.library.collect(images).await
    }

    async fn remove_unused(&mut self, now: Instant) -> Result<(), LibraryError> {
        let view = self.library.latest().await?;
        // The search reads all objects of the namespaces that have images.
        let Ok(mut unused) = tokio::task::spawn_blocking(move || all_unused(&view)).await else {
            return Ok(());
        };
        let since = |revision: &Revision| self.unused_since.get(revision).copied().unwrap_or(now);
        self.unused_since = unused.iter().map(|(_, revision)| (*revision, since(revision))).collect();
        unused.retain(|(_, revision)| now.duration_since(self.unused_since[revision]) >= self.delay);
        self.library.collect(unused).await?;
        self.library.tidy().await;
        Ok(())
    }
}

fn all_unused(view: &Snapshot) -> Vec<(LibraryImage, Revision)> {
    let images = namespaced::images(view, None);
    let by_namespace = images.chunk_by(|(one, _), (other, _)| namespace_of(one) == namespace_of(other));
    by_namespace
        .flat_map(|images| namespaced::unused(view, namespace_of(&images[0].0), images))
        .chain(superseded::unused(view))
        .collect()
}

fn namespace_of(image: &LibraryImage) -> &str {
    image_name::namespace(&image.name).unwrap_or_default()
}

#[cfg(test)]
#[path = "collector_tests.rs"]
mod tests;
