//! Brings images to the node: from the cluster's own image store, else from registries.
//!
//! The cluster's store has the last word on a name, whatever the pull policy; the node has only copies of its images. A
//! thousand pods that start together cost one look-up and at most one pull per image, and share the outcome.

use std::{
    collections::HashMap,
    ops::Range,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use jiff::{SignedDuration, Timestamp};
use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::{Container, Secret};
use naru_model::{
    image_name::{self, ImageName},
    registry_credentials::RegistryCredentials,
    tenant,
};
use naru_protocol::dataplane::ImageQuota;
use parking_lot::Mutex;

use super::{
    cluster_images::ClusterImages,
    namespaced,
    pull_records::{PullRecords, PullSecrets},
};
use crate::{
    cluster::{Cluster, ClusterImage, ClusterResult, Objects},
    pod::{Backoff, CONTAINER_DELAYS, PodView, Role, Waiting},
    runtime::{Runtime, RuntimeError},
    status::{EventKind, Events},
};

/// The time for which the outcome of a pull is shared with other pods that waited for it.
const SHARE_FOR: Duration = Duration::from_secs(1);
const FORGET_AFTER: SignedDuration = SignedDuration::from_mins(20);
const SWEEP_ABOVE: usize = 1024;
/// The delay before a pod whose image cannot be pulled at all is checked again.
const RECHECK_AFTER: SignedDuration = SignedDuration::from_secs(10);
/// The maximum size of a prefetched image, in bytes.
const MAX_AHEAD: u64 = 64 << 20;

pub struct ImagePuller {
    runtime: Arc<dyn Runtime>,
    cluster: Arc<dyn Cluster>,
    images: ClusterImages,
    records: PullRecords,
    objects: Arc<Objects>,
    events: Events,
    /// Held briefly; callers wait on each flight's own lock.
    flights: Mutex<HashMap<FlightKey, Flight>>,
    /// Failed pulls by pod uid and image. The lock is held only briefly.
    failures: Mutex<HashMap<(String, String), FailedPull>>,
}

/// The image that the cluster's store has under a name, if any.
type Offer = ClusterResult<Option<ClusterImage>>;

#[derive(Clone, PartialEq, Eq, Hash)]
struct FlightKey {
    image: String,
    /// The image's digest in the cluster's image store. A pull result for another digest is not reused.
    digest: Option<String>,
    policy: Policy,
    /// The fingerprint of the [`RegistryAccess`].
    access: String,
}

/// A pod's access to registries. Only pods with the same access share the outcome of a pull.
#[derive(Debug, Default)]
struct RegistryAccess {
    secrets: PullSecrets,
    /// The tenant whose quota counts the image. Tenants reach only public addresses and configured registries.
    tenant: Option<String>,
}

/// The last fetch: the times of its start and end, and its outcome.
type Flight = Arc<tokio::sync::Mutex<Option<(Range<Instant>, Outcome)>>>;
type Outcome = Result<Arrival, PullFailure>;

#[derive(Debug, Clone, PartialEq, Eq)]
struct Arrival {
    image_ref: String,
    /// The duration of the pull. `None` for an image that was already on the node.
    pulled_in: Option<Duration>,
    size: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum PullFailure {
    InvalidName(&'static str),
    NeverPull,
    Pull(String),
}

struct FailedPull {
    /// The image that the cluster's store had at the time of the failure. Once it has another one, the failure no
    /// longer counts.
    offer: Option<ClusterImage>,
    /// `None` if pulling is not allowed.
    backoff: Option<Backoff>,
    at: Timestamp,
    message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Policy {
    Always,
    IfNotPresent,
    Never,
}

impl Policy {
    fn of(container: &Container) -> Self {
        match container.image_pull_policy.as_deref() {
            Some("Always") => Self::Always,
            Some("Never") => Self::Never,
            _ => Self::IfNotPresent,
        }
    }
}

/// Why a container has no image yet, and when to retry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Missing {
    pub waiting: Waiting,
    pub retry_in: SignedDuration,
}

impl ImagePuller {
    /// `records` is the file that lists which credentials have pulled which image.
    pub fn new(
        runtime: Arc<dyn Runtime>,
        cluster: Arc<dyn Cluster>,
        objects: Arc<Objects>,
        events: Events,
        records: PathBuf,
    ) -> Self {
        let records = PullRecords::open(records);
        let images = ClusterImages::new(cluster.clone());
        let (flights, failures) = (Mutex::default(), Mutex::default());
        Self { runtime, cluster, images, records, objects, events, flights, failures }
    }

    /// Watches the cluster's image store, and calls `retry` with the uid of each pod whose missing image has arrived.
    /// Never returns.
    pub async fn follow(&self, retry: impl Fn(&str)) {
        let retry_all = || {
            let failures = self.failures.lock();
            let is_history = |image: &str, failure: &FailedPull| self.images.newest(image) != failure.offer;
            let waiting = failures.iter().filter(|((_, image), failure)| is_history(image, failure));
            waiting.for_each(|((uid, _), _)| retry(uid));
        };
        let removing = self.images.after_changes(|| namespaced::remove_copies(&*self.runtime, &self.images));
        tokio::join!(self.images.follow(retry_all), self.fetch_ahead(), removing);
    }

    /// Fetches WebAssembly files as soon as they are imported. The runtime then compiles them, so the first request to
    /// a sleeping service need not wait for that. Never returns.
    async fn fetch_ahead(&self) {
        let mut known = Vec::new();
        loop {
            let files = self.images.new_files(&known).await;
            let is_new = |image: &&ClusterImage| !known.contains(image) && image.size <= MAX_AHEAD;
            // A name may refer to a newer image by the time the loop reaches it.
            let is_current = |image: &&ClusterImage| self.images.newest(&image.name).as_ref() == Some(*image);
            for image in files.iter().filter(is_new).filter(is_current) {
                let offer = Ok(Some(image.clone()));
                // A pod that needs the image retries, and reports the error.
                let _ = self
                    .fetch_once(&image.name, Policy::IfNotPresent, &offer, &RegistryAccess::default(), || ())
                    .await;
            }
            known = files;
        }
    }

    /// Syncs the cluster's image list up to `revision`, so that the containers of a pod written at that revision need
    /// not wait for it.
    pub async fn learn_names(&self, revision: u64) {
        self.images.catch_up(revision).await;
    }

    /// Whether the cluster's store has a WebAssembly file under this name.
    pub fn is_wasm(&self, image: &str) -> bool {
        self.images.newest(image).is_some_and(|image| image.archive.is_none())
    }

    /// Pulls the container's image if needed, and returns the runtime's image reference.
    pub async fn ensure(&self, pod: &PodView, container: &Container, role: Role) -> Result<String, Missing> {
        let image = container.image.clone().unwrap_or_default();
        let policy = Policy::of(container);
        let emit_event = |kind, reason, message: String| {
            self.events.container(&pod.identity, (&container.name, role), kind, reason, message);
        };
        let offer = self.images.find(&image, pod.revision()).await;
        if let Some(missing) = self.still_backing_off(pod, &image, &offer) {
            emit_event(EventKind::Normal, "BackOff", format!("Back-off pulling image {image:?}"));
            emit_event(EventKind::Warning, "Failed", "Error: ImagePullBackOff".into());
            return Err(missing);
        }
        let waited_since = Instant::now();
        let announce = || emit_event(EventKind::Normal, "Pulling", format!("Pulling image {image:?}"));
        match self.arrive(pod, &image, policy, &offer, announce).await {
            Ok(arrival) => {
                self.failures.lock().remove(&key(pod, &image));
                emit_event(EventKind::Normal, "Pulled", arrival.message(&image, waited_since.elapsed()));
                Ok(arrival.image_ref)
            }
            Err(failure) => {
                let waiting = failure.waiting(&image);
                match &failure {
                    PullFailure::InvalidName(_) => {
                        emit_event(EventKind::Warning, "InspectFailed", waiting.message.clone());
                    }
                    PullFailure::NeverPull => {
                        emit_event(EventKind::Warning, "ErrImageNeverPull", waiting.message.clone());
                    }
                    PullFailure::Pull(reason) => {
                        emit_event(
                            EventKind::Warning,
                            "Failed",
                            format!("Failed to pull image {image:?}: {reason}"),
                        );
                    }
                }
                emit_event(EventKind::Warning, "Failed", format!("Error: {}", waiting.reason));
                let retry_in = self.remember_failure(pod, &image, offer, &failure);
                Err(Missing { waiting, retry_in })
            }
        }
    }

    fn still_backing_off(&self, pod: &PodView, image: &str, offer: &Offer) -> Option<Missing> {
        let failures = self.failures.lock();
        let failure = failures.get(&key(pod, image))?;
        if offer.as_ref().is_ok_and(|offer| *offer != failure.offer) {
            return None;
        }
        let left = failure.backoff?.remaining(CONTAINER_DELAYS, failure.at, Timestamp::now())?;
        let message = format!("Back-off pulling image {image:?}: ErrImagePull: {}", failure.message);
        Some(Missing { waiting: Waiting { reason: "ImagePullBackOff".into(), message }, retry_in: left })
    }

    /// Records a failure. Failed pulls back off; an image that cannot or must not be pulled is rechecked periodically.
    fn remember_failure(
        &self,
        pod: &PodView,
        image: &str,
        offer: Offer,
        failure: &PullFailure,
    ) -> SignedDuration {
        let message = match failure {
            PullFailure::InvalidName(_) => return RECHECK_AFTER,
            PullFailure::NeverPull => String::new(),
            PullFailure::Pull(message) => message.clone(),
        };
        let now = Timestamp::now();
        let mut failures = self.failures.lock();
        if failures.len() > SWEEP_ABOVE {
            failures.retain(|_, failure| now.duration_since(failure.at) < FORGET_AFTER);
        }
        let key = key(pod, image);
        let previous = failures.get(&key).and_then(|failure| failure.backoff);
        let backoff =
            (*failure != PullFailure::NeverPull).then(|| Backoff::next(previous, CONTAINER_DELAYS, now, now));
        failures.insert(key, FailedPull { offer: offer.unwrap_or_default(), backoff, at: now, message });
        // Soon, so that the reason turns into ImagePullBackOff; the pull itself waits for the back-off.
        backoff.map_or(RECHECK_AFTER, |backoff| SignedDuration::from_millis(1500).min(backoff.delay))
    }

    async fn arrive(
        &self,
        pod: &PodView,
        image: &str,
        policy: Policy,
        offer: &Offer,
        announce: impl Fn(),
    ) -> Outcome {
        ImageName::parse(image).map_err(PullFailure::InvalidName)?;
        namespaced::check(image, &pod.identity.namespace, offer).map_err(PullFailure::Pull)?;
        let tenant = pod.is_tenant().then(|| pod.identity.namespace.clone());
        if let Ok(Some(_)) = offer {
            // The cluster's store needs neither a pull policy nor credentials, so all pods share the outcome.
            // An administrator's image counts towards no quota.
            let tenant = tenant.filter(|_| image_name::namespace(image).is_some());
            let access = RegistryAccess { tenant, ..RegistryAccess::default() };
            return self.fetch_once(image, Policy::IfNotPresent, offer, &access, announce).await;
        }
        let names = pod.spec().image_pull_secrets.iter().flatten();
        let names = names.map(|secret| format!("{}/{}", pod.identity.namespace, secret.name)).collect();
        let secrets = PullSecrets { names, credentials: self.credentials(pod, image).await };
        let access = RegistryAccess { secrets, tenant };
        self.fetch_once(image, policy, offer, &access, announce).await
    }

    /// Waits for a fetch that is in flight, or fetches the image.
    async fn fetch_once(
        &self,
        image: &str,
        policy: Policy,
        offer: &Offer,
        access: &RegistryAccess,
        announce: impl Fn(),
    ) -> Outcome {
        let fingerprint = format!("{access:?}");
        let digest = offer.as_ref().ok().and_then(Option::as_ref).map(|offer| offer.digest.clone());
        // The tag may have been pushed since an earlier pull began, however recent that is.
        let not_before = (policy == Policy::Always && digest.is_none()).then(Instant::now);
        let flight = self.flight(FlightKey { image: image.into(), digest, policy, access: fingerprint });
        let mut flight = flight.lock().await;
        if let Some((time, outcome)) = &*flight
            && time.end.elapsed() < SHARE_FOR
            && (outcome.is_err() || not_before.is_none_or(|not_before| time.start >= not_before))
        {
            // For this pod, an image that another pod has pulled was already present.
            return outcome.clone().map(|arrival| Arrival { pulled_in: None, ..arrival });
        }
        let started = Instant::now();
        let outcome = self.fetch(image, policy, offer, access, announce).await;
        *flight = Some((started..Instant::now(), outcome.clone()));
        outcome
    }

    fn flight(&self, key: FlightKey) -> Flight {
        let mut flights = self.flights.lock();
        if flights.len() > SWEEP_ABOVE {
            flights.retain(|_, flight| Arc::strong_count(flight) > 1);
        }
        flights.entry(key).or_default().clone()
    }

    async fn fetch(
        &self,
        image: &str,
        policy: Policy,
        offer: &Offer,
        access: &RegistryAccess,
        announce: impl Fn(),
    ) -> Outcome {
        let secrets = &access.secrets;
        let present = self.runtime.image_status(image).await;
        let present = present.map_err(|error| PullFailure::Pull(error.message))?;
        let started = Instant::now();
        if let Ok(Some(offer)) = offer {
            if let Some(present) = present.filter(|present| has_digest(present, &offer.digest)) {
                return Ok(Arrival::present(&present));
            }
            announce();
            let quota = self.quota(access).await?;
            let image_ref = self.import(image, offer, quota).await.map_err(PullFailure::Pull)?;
            return Ok(Arrival { image_ref, pulled_in: Some(started.elapsed()), size: offer.size });
        }
        if policy != Policy::Always
            && let Some(present) = &present
            && namespaced::may_use_copy(image, present)
            && self.records.admit(present, secrets).await
        {
            return Ok(Arrival::present(present));
        }
        if let Err(error) = offer {
            let message = format!("the cluster's image store cannot be queried for it: {error}");
            return Err(PullFailure::Pull(message));
        }
        if policy == Policy::Never {
            return Err(PullFailure::NeverPull);
        }
        announce();
        if !secrets.credentials.is_empty() {
            let recorded = self.records.begin_private_pull(image).await;
            recorded
                .map_err(|error| PullFailure::Pull(format!("the node cannot record the pull: {error}")))?;
        }
        let pulled = self.pull(image, &secrets.credentials, self.quota(access).await?).await;
        let (image_ref, auth) = pulled.map_err(|error| PullFailure::Pull(self.explain(image, error)))?;
        let status = self.runtime.image_status(&image_ref).await.ok().flatten();
        self.record(status.as_ref().map_or(&image_ref, |image| &image.id), auth, secrets).await;
        let size = status.map_or(0, |image| image.size);
        Ok(Arrival { image_ref, pulled_in: Some(started.elapsed()), size })
    }

    async fn quota(&self, access: &RegistryAccess) -> Result<Option<ImageQuota>, PullFailure> {
        let Some(name) = &access.tenant else { return Ok(None) };
        let namespace = self.cluster.namespace(name).await;
        let namespace = namespace.map_err(|error| {
            PullFailure::Pull(format!("cannot read the tenant's limit for images: {error}"))
        })?;
        let max_bytes = tenant::image_bytes(namespace.metadata.annotations.as_ref());
        Ok(Some(ImageQuota { namespace: name.clone(), max_bytes }))
    }

    async fn record(&self, id: &str, auth: Option<&cri::AuthConfig>, secrets: &PullSecrets) {
        // Read before the list, so that an image which arrives in between does not count as gone.
        let mut gone = self.records.ids();
        match self.runtime.list_images().await {
            Ok(images) => gone.retain(|known| !images.iter().any(|image| image.id == *known)),
            Err(_) => gone.clear(),
        }
        self.records.add(id, auth, secrets, &gone).await;
    }

    /// The error text for a missing image. A short name such as `web:v1` mostly means an image that should
    /// have been imported, so that hint comes before the registry's reason.
    fn explain(&self, image: &str, error: RuntimeError) -> String {
        if image_name::registry(image).is_some() || self.images.is_absent() {
            return error.message;
        }
        format!(
            "the cluster's image store has no image {image:?}; to put it there: naru image import FILE --name {image}; \
             the pull from docker.io failed: {}",
            error.message
        )
    }

    async fn import(
        &self,
        image: &str,
        known: &ClusterImage,
        quota: Option<ImageQuota>,
    ) -> Result<String, String> {
        let stored = namespaced::stored_layers(&*self.runtime, &self.images, known).await;
        if !stored.is_empty() {
            match self.import_without(image, known, stored, quota.clone()).await {
                Ok(image_ref) => return Ok(image_ref),
                // The runtime may have removed a layer meanwhile.
                Err(error) => tracing::debug!(error, image, "cannot use stored layers; downloading all"),
            }
        }
        self.import_without(image, known, Vec::new(), quota).await
    }

    /// Passes an image from the cluster's store to the runtime, except for the `stored` layers.
    async fn import_without(
        &self,
        image: &str,
        known: &ClusterImage,
        stored: Vec<String>,
        quota: Option<ImageQuota>,
    ) -> Result<String, String> {
        let blob = known.archive.as_ref().unwrap_or(&known.digest);
        let missing: Vec<_> = known
            .layers
            .iter()
            .map(|layer| layer.digest.clone())
            .filter(|digest| !stored.contains(digest))
            .collect();
        let content = self.cluster.image_blob(blob, &missing).await.map_err(|error| error.to_string())?;
        // An archive with added layers has no known digest. The image's name has that of its manifest, which covers all.
        let digest = if missing.is_empty() { blob.as_str() } else { "" };
        self.runtime.import_image(image, digest, stored, quota, content).await.map_err(|error| error.message)
    }

    /// Pulls with each set of credentials in turn, or anonymously if there are none. Returns the image's reference and
    /// the credentials that worked. The final error lists all reasons.
    async fn pull<'a>(
        &self,
        image: &str,
        credentials: &'a [cri::AuthConfig],
        quota: Option<ImageQuota>,
    ) -> Result<(String, Option<&'a cri::AuthConfig>), RuntimeError> {
        let mut reasons = Vec::new();
        let mut code = tonic::Code::Unknown;
        let attempts = credentials.iter().map(Some).chain(credentials.is_empty().then_some(None));
        for auth in attempts {
            match self.runtime.pull_image(image, auth.cloned(), quota.clone()).await {
                Ok(image_ref) => return Ok((image_ref, auth)),
                Err(error) => {
                    code = error.code;
                    reasons.push(error.message);
                }
            }
        }
        reasons.dedup();
        Err(RuntimeError::new(code, reasons.join(", ")))
    }

    async fn credentials(&self, pod: &PodView, image: &str) -> Vec<cri::AuthConfig> {
        let (mut credentials, not_before) = (Vec::new(), Instant::now());
        for reference in pod.spec().image_pull_secrets.iter().flatten() {
            match self.objects.secret(&pod.identity.namespace, &reference.name, not_before).await {
                Ok(secret) => credentials.extend(auth_for(image, &secret)),
                Err(error) => {
                    let message = format!(
                        "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
                        reference.name
                    );
                    self.events.pod(
                        &pod.identity,
                        EventKind::Warning,
                        "FailedToRetrieveImagePullSecret",
                        message,
                    );
                    tracing::debug!(%error, secret = reference.name, "image pull secret");
                }
            }
        }
        credentials
    }
}

fn key(pod: &PodView, image: &str) -> (String, String) {
    (pod.identity.uid.clone(), image.to_owned())
}

impl Arrival {
    fn present(image: &cri::Image) -> Self {
        Self { image_ref: image.id.clone(), pulled_in: None, size: image.size }
    }

    fn message(&self, image: &str, waited: Duration) -> String {
        match self.pulled_in {
            None => format!("Container image {image:?} already present on machine"),
            Some(took) => format!(
                "Successfully pulled image {image:?} in {} ({} including waiting). Image size: {} bytes.",
                go_millis(took),
                go_millis(waited.max(took)),
                self.size
            ),
        }
    }
}

impl PullFailure {
    fn waiting(&self, image: &str) -> Waiting {
        let (reason, message) = match self {
            Self::InvalidName(reason) => (
                "InvalidImageName",
                format!(
                    "Failed to apply default image tag {image:?}: couldn't parse image name {image:?}: {reason}"
                ),
            ),
            Self::NeverPull => (
                "ErrImageNeverPull",
                format!("Container image {image:?} is not present with pull policy of Never"),
            ),
            Self::Pull(reason) => ("ErrImagePull", reason.clone()),
        };
        Waiting { reason: reason.into(), message }
    }
}

/// Whether the image has this digest, as its id or at the end of one of its names.
fn has_digest(image: &cri::Image, digest: &str) -> bool {
    let is_named = |name: &String| name.rsplit('@').next() == Some(digest);
    image.id == digest || image.repo_digests.iter().any(is_named)
}

/// Formats a duration as Go does, truncated to milliseconds: `345ms`, `1.2s`, `2m3.5s`.
fn go_millis(duration: Duration) -> String {
    let millis = duration.as_millis();
    if millis < 1000 {
        return format!("{millis}ms");
    }
    let (minutes, rest) = (millis / 60_000, millis % 60_000);
    let fraction = format!("{:03}", rest % 1000);
    let fraction = fraction.trim_end_matches('0');
    let point = if fraction.is_empty() { "" } else { "." };
    let seconds = format!("{}{point}{fraction}s", rest / 1000);
    if minutes == 0 { seconds } else { format!("{minutes}m{seconds}") }
}

/// The credentials that a pull secret holds for the image's registry.
fn auth_for(image: &str, secret: &Secret) -> Option<cri::AuthConfig> {
    let data = secret.data.as_ref()?;
    let config = data.get(".dockerconfigjson").or_else(|| data.get(".dockercfg"))?;
    let credentials = RegistryCredentials::find(&config.0, image)?;
    Some(cri::AuthConfig {
        username: credentials.username,
        password: credentials.password,
        server_address: credentials.registry,
        identity_token: credentials.identity_token,
        registry_token: credentials.registry_token,
        ..Default::default()
    })
}

#[cfg(test)]
#[path = "puller_tests.rs"]
mod tests;
