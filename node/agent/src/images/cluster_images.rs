//! The names in the cluster's own image store.
//!
//! An import replaces the image behind a name, and a pod that was written after the import must get the new image. So
//! the agent records the API revision up to which it knows the names, and queries again for a newer pod. The response
//! is valid for all pods up to its revision: a thousand pods that start together cost a few small requests, and older
//! pods none.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use jiff::{SignedDuration, Timestamp};
use naru_model::image_name;
use tokio::sync::watch;

use crate::cluster::{Cluster, ClusterError, ClusterImage, ClusterResult};

/// The longest time that a pod waits for a response. After that, the cached names are used.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after a failed request, during which no other is sent.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The timeout of a long-polling request for changes.
const LONGEST_SILENCE: Duration = Duration::from_mins(5);
/// The time until a cluster without an image store is queried again.
const RECHECK_INTERVAL: Duration = Duration::from_mins(5);
/// How long after its import an image counts as recent.
const RECENT: SignedDuration = SignedDuration::from_mins(5);

pub struct ClusterImages {
    cluster: Arc<dyn Cluster>,
    /// The cached image list. Receivers are notified when images change, but not when only the revision does.
    known: watch::Sender<ImageList>,
    /// Held during a request for pods, so that other callers wait and then find the response in `known`.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct ImageList {
    /// The API revision up to which the list is current; 0 before the first list.
    revision: u64,
    /// The images by name, without any `:latest` suffix.
    images: HashMap<String, ClusterImage>,
    is_absent: bool,
    /// The time and cause of the last failed API request.
    failure: Option<(Instant, ClusterError)>,
}

impl ImageList {
    fn get(&self, name: &str) -> Option<&ClusterImage> {
        let pinned = || {
            let all = self.images.values().filter(|image| image_name::pins(name, &image.name, &image.digest));
            all.min_by_key(|image| &image.name)
        };
        self.images.get(image_name::short(name)).or_else(|| name.contains('@').then(pinned)?)
    }

    fn is_behind(&self, revision: u64) -> bool {
        !self.is_absent && self.revision < revision.max(1)
    }

    fn may_query(&self) -> bool {
        self.failure.as_ref().is_none_or(|(at, _)| at.elapsed() >= RETRY_DELAY)
    }
}

impl ClusterImages {
    pub fn new(cluster: Arc<dyn Cluster>) -> Self {
        Self { cluster, known: watch::Sender::default(), turn: tokio::sync::Mutex::default() }
    }

    /// Resolves the image `name` for a pod that was written at `revision`.
    ///
    /// # Errors
    /// The API does not respond, and the cached names are too old.
    pub async fn find(&self, name: &str, revision: u64) -> ClusterResult<Option<ClusterImage>> {
        self.catch_up(revision).await;
        let known = self.known.borrow();
        match (known.get(name), &known.failure) {
            (None, Some((_, error))) if known.is_behind(revision) => Err(error.clone()),
            (image, _) => Ok(image.cloned()),
        }
    }

    /// Fetches the names at this revision, unless they are known.
    pub async fn catch_up(&self, revision: u64) {
        if self.known.borrow().is_behind(revision) {
            let _turn = self.turn.lock().await;
            let should_query = {
                let known = self.known.borrow();
                known.is_behind(revision) && known.may_query()
            };
            if should_query {
                self.query(false, TIMEOUT).await;
            }
        }
    }

    /// Resolves the image `name` from the cached list.
    pub fn newest(&self, name: &str) -> Option<ClusterImage> {
        self.known.borrow().get(name).cloned()
    }

    /// Returns the WebAssembly files imported within the last minutes, once one of them is not in `known`. Older files
    /// are already on the node if a pod needs them. Not those of namespaces: their uploads alone must not make every node compile.
    pub async fn new_files(&self, known: &[ClusterImage]) -> Vec<ClusterImage> {
        let new_files = |list: &ImageList| {
            let is_new = |image: &&ClusterImage| {
                image.archive.is_none()
                    && image_name::namespace(&image.name).is_none()
                    && is_recent(&image.created)
            };
            list.images.values().filter(is_new).cloned().collect::<Vec<_>>()
        };
        let mut list = self.known.subscribe();
        let is_other = |list: &ImageList| new_files(list).iter().any(|image| !known.contains(image));
        list.wait_for(is_other).await.map(|list| new_files(&list)).unwrap_or_default()
    }

    /// Calls `changed` once the images are known, and again after each change. Never returns.
    pub async fn after_changes<F: Future<Output = ()>>(&self, changed: impl Fn() -> F) {
        let mut changes = self.known.subscribe();
        if changes.borrow().revision > 0 {
            changes.mark_changed();
        }
        while changes.changed().await.is_ok() {
            changed().await;
        }
    }

    /// Whether the cluster has no image store, as in other Kubernetes distributions.
    pub fn is_absent(&self) -> bool {
        self.known.borrow().is_absent
    }

    /// Watches the store, and calls `changed` after each change. Never returns.
    pub async fn follow(&self, changed: impl Fn()) {
        let notifying = self.after_changes(|| {
            changed();
            std::future::ready(())
        });
        let querying = async {
            loop {
                self.query(true, LONGEST_SILENCE).await;
                let (is_absent, has_failed) = {
                    let known = self.known.borrow();
                    (known.is_absent, known.failure.is_some())
                };
                if is_absent {
                    tokio::time::sleep(RECHECK_INTERVAL).await;
                } else if has_failed {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        };
        tokio::join!(notifying, querying);
    }

    async fn query(&self, waits: bool, timeout: Duration) {
        let since = self.known.borrow().revision;
        let response = tokio::time::timeout(timeout, self.cluster.images(since, waits)).await;
        let late = || Err(ClusterError::Unavailable("the API does not respond in time".into()));
        let response = response.unwrap_or_else(|_| late());
        self.known.send_if_modified(|known| {
            let listing = match response {
                Ok(listing) => listing,
                Err(error) => {
                    known.failure = Some((Instant::now(), error));
                    return false;
                }
            };
            (known.failure, known.is_absent) = (None, listing.is_none());
            // Responses may arrive in another order than their requests were sent.
            let Some(listing) = listing.filter(|listing| listing.revision > known.revision) else {
                return false;
            };
            known.revision = listing.revision;
            let Some(items) = listing.items else { return false };
            let by_name = |image: ClusterImage| (image_name::short(&image.name).to_owned(), image);
            // A name with a digest must never lead to another image, whatever the server lists.
            let is_true = |image: &ClusterImage| image_name::fits_digest(&image.name, &image.digest);
            known.images = items.into_iter().filter(is_true).map(by_name).collect();
            true
        });
    }
}

/// Whether this time, written as in the API, is less than [`RECENT`] ago by this host's clock.
fn is_recent(time: &str) -> bool {
    time.parse::<Timestamp>().is_ok_and(|time| Timestamp::now().duration_since(time).abs() < RECENT)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use super::*;
    use crate::fakes::FakeCluster;

    fn images() -> (Arc<FakeCluster>, ClusterImages) {
        let cluster = Arc::new(FakeCluster::default());
        (cluster.clone(), ClusterImages::new(cluster))
    }

    async fn digest(images: &ClusterImages, name: &str, revision: u64) -> Option<String> {
        images.find(name, revision).await.unwrap().map(|image| image.digest)
    }

    #[tokio::test]
    async fn a_pod_gets_an_image_at_least_as_new_as_the_pod() {
        let (cluster, images) = images();
        let first = cluster.offer_image("web", "sha256:aa");
        assert_eq!(digest(&images, "web:latest", first).await.as_deref(), Some("sha256:aa"));
        let second = cluster.offer_image("web", "sha256:bb");
        // A pod that is older than the known revision causes no request.
        assert_eq!(digest(&images, "web", first).await.as_deref(), Some("sha256:aa"));
        assert_eq!(digest(&images, "web", second).await.as_deref(), Some("sha256:bb"));
        assert_eq!(cluster.image_questions.load(Ordering::Relaxed), 2);
    }

    #[tokio::test]
    async fn an_image_that_was_requested_in_advance_causes_no_request() {
        let (cluster, images) = images();
        let revision = cluster.offer_image("web", "sha256:aa");
        images.catch_up(revision).await;
        assert_eq!(digest(&images, "web", revision).await.as_deref(), Some("sha256:aa"));
        assert_eq!(cluster.image_questions.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn a_thousand_new_pods_share_one_image_list_request() {
        let (cluster, images) = images();
        let revision = cluster.offer_image("web", "sha256:aa");
        let pending = (0..1000).map(|_| digest(&images, "web", revision));
        assert!(futures::future::join_all(pending).await.iter().all(Option::is_some));
        assert_eq!(cluster.image_questions.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn known_images_are_used_while_the_api_server_is_unreachable() {
        let (cluster, images) = images();
        let revision = cluster.offer_image("web", "sha256:aa");
        digest(&images, "web", revision).await;
        cluster.is_away.store(true, Ordering::Relaxed);
        assert_eq!(digest(&images, "web", revision + 5).await.as_deref(), Some("sha256:aa"));
        // It is unknown whether the image exists by now.
        assert!(images.find("other", revision + 5).await.is_err());
        assert_eq!(digest(&images, "other", revision).await, None);
    }

    #[tokio::test]
    async fn changed_images_are_announced() {
        let (cluster, images) = images();
        let (sender, mut changes) = tokio::sync::mpsc::unbounded_channel();
        let listen = async {
            cluster.offer_image("web", "sha256:aa");
            changes.recv().await;
            cluster.offer_image("web", "sha256:bb");
            while images.newest("web").is_none_or(|image| image.digest != "sha256:bb") {
                changes.recv().await;
            }
        };
        tokio::select! {
            () = images.follow(|| sender.send(()).unwrap()) => unreachable!("it follows for ever"),
            () = listen => (),
        }
    }
}
