//! An Application with the live objects that are its own.

use std::{sync::Arc, time::Duration};

use k8s_openapi::{
    api::{
        apps::v1::Deployment,
        core::v1::{LimitRange, Namespace, PersistentVolumeClaim, PodTemplateSpec, Secret},
        networking::v1::IngressClass,
    },
    apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta},
    jiff::Timestamp,
};
use naru_application::{
    Addresses, Application, ApplicationSpec, TemplateContext, VersionRecord,
    conditions::{PROGRESSING, READY, REFUSED, WRITE_FAILED},
    image,
    names::{ApplicationName, Track},
    secret_scopes::SecretScopes,
    secrets::Withheld,
    volume::VolumeLock,
};
use naru_model::{
    ApiError, Object,
    owner::{controller_reference, is_controlled_by},
    tenant,
};
use naru_routing::entrance::Entrance;
use naru_store::{Entry, Key};

use super::{history::Target, rollout::shortened, secret_set::SecretSet};
use crate::framework::{Cache, ClusterView, controller_of, decoded, key_of};

const DEFAULT_DEADLINE: Duration = Duration::from_mins(3);
/// Shorter parts of secrets occur in any text.
const SHORTEST_REDACTED: usize = 4;

/// A reason and a message for the condition `Ready`, when that is false.
#[derive(Debug, Clone)]
pub struct NotReady {
    pub reason: &'static str,
    pub message: String,
}

/// The input of one reconcile.
pub struct Inputs<'a> {
    pub application: &'a Application,
    pub spec: &'a ApplicationSpec,
    pub name: ApplicationName,
    pub cache: &'a Cache,
    pub now: Timestamp,
    /// For timeouts, which must not follow a jump of the clock.
    pub view: ClusterView<'a>,
    pub secrets: SecretSet,
    pub context: TemplateContext,
    /// The API's error for the last plan, if that was made for the same spec and secrets.
    pub write_error: Option<&'a ApiError>,
    /// The API's error for any write, once all plans have failed for several seconds.
    pub lasting_error: Option<&'a ApiError>,
}

/// The cluster's entrance, and the application's addresses there.
pub fn addresses(cache: &Cache, name: &ApplicationName, spec: &ApplicationSpec) -> (Entrance, Addresses) {
    let entrance = Entrance::of(&cache.list::<IngressClass>(None).collect::<Vec<_>>());
    let addresses = Addresses::new(name, spec, &entrance);
    (entrance, addresses)
}

impl NotReady {
    pub fn progressing(message: impl Into<String>) -> Self {
        Self { reason: PROGRESSING, message: message.into() }
    }

    pub fn refused(message: impl Into<String>) -> Self {
        Self { reason: REFUSED, message: message.into() }
    }
}

impl<'a> Inputs<'a> {
    pub fn new(application: &'a Application, view: &ClusterView<'a>) -> Self {
        let (cache, namespace, spec) = (view.cache, application.namespace(), &application.spec);
        let name = ApplicationName { namespace: namespace.into(), name: application.name().into() };
        let secret = cache.entry(&key_of::<Secret>(namespace, &name.secrets()));
        let secret = secret.filter(|entry| is_labelled(entry, &name) && !is_leaving(entry, application));
        let secrets = SecretSet::new(cache, &name, secret.and_then(decoded::<Secret>), &spec.secrets);

        let namespace_entry = cache.entry(&key_of::<Namespace>("", namespace));
        let ranges = cache.list::<LimitRange>(Some(namespace)).filter_map(|range| range.spec.clone());
        let values = secrets.own.iter().flat_map(|secret| secret.data.iter().flatten());
        let hosts = addresses(cache, &name, spec).1.hosts();
        let context = TemplateContext {
            secret_keys: values.map(|(key, _)| key.clone()).collect(),
            named_secret_keys: naru_application::secrets::sources(secrets.named.iter().map(Arc::as_ref)),
            secrets_hash: secrets.hash(),
            restricted_secrets: SecretScopes::of(application).restricted,
            limit_ranges: ranges.flat_map(|range| range.limits).collect(),
            is_restricted: namespace_entry.is_some_and(|entry| tenant::is_restricted(&entry.meta.labels)),
            host: hosts.into_iter().chain([name.name.clone()]).find(|host| !host.starts_with('*')),
            is_unconfined: false,
        };
        let mut inputs = Self {
            application,
            spec,
            name,
            cache,
            now: view.now,
            view: *view,
            secrets,
            context,
            write_error: None,
            lasting_error: view.lasting_failure,
        };
        inputs.write_error =
            view.last_failure.filter(|_| inputs.last_ready().is_some() && !inputs.is_secret_new());
        inputs
    }

    /// The time until `timeout` has really passed since all of `starts`. It is the whole timeout if there is none.
    pub fn remaining(&self, starts: &[Option<Timestamp>], timeout: Duration) -> Duration {
        starts.iter().flatten().map(|start| self.view.remaining(*start, timeout)).max().unwrap_or(timeout)
    }

    /// The entry with this key, if the application may change it.
    pub fn entry(&self, key: &Key) -> Option<&'a Arc<Entry>> {
        self.cache.entry(key).filter(|entry| self.is_own(entry) && !is_leaving(entry, self.application))
    }

    /// The object with this name, if the application may change it.
    pub fn get<T: Object>(&self, name: &str) -> Option<Arc<T>> {
        self.entry(&self.key::<T>(name)).and_then(decoded::<T>)
    }

    pub fn key<T: Object>(&self, name: &str) -> Key {
        key_of::<T>(&self.name.namespace, name)
    }

    pub fn deployment(&self, track: Track) -> Option<Arc<Deployment>> {
        self.get(&self.name.name_of(track))
    }

    /// The reason for which the application can neither use nor create the object with this key.
    pub fn name_conflict(&self, kind: &str, key: &Key) -> Option<NotReady> {
        let (entry, name) = (self.cache.entry(key)?, key.name());
        if !self.is_own(entry) {
            let message =
                format!("the {kind} {name} is not this application's: delete it, or choose another name");
            return Some(NotReady::refused(message));
        }
        is_leaving(entry, self.application).then(|| {
            NotReady::progressing(format!("waiting for the deletion of the {kind} {name} to finish"))
        })
    }

    /// Makes the application the controller of an object that has no other.
    pub fn own(&self, metadata: &mut ObjectMeta) {
        if !is_controlled_by(metadata, self.application) {
            metadata.owner_references.get_or_insert_default().push(controller_reference(self.application));
        }
    }

    /// The pod template of the record's version, with the current secrets, and with the digest for its tag if that is known.
    pub fn template(&self, record: &VersionRecord, track: Track) -> Result<PodTemplateSpec, String> {
        let mut context = TemplateContext { is_unconfined: !record.default_seccomp, ..self.context.clone() };
        let withheld = self.secrets.own.as_deref().map(Withheld::of).unwrap_or_default();
        context.secret_keys.retain(|key| !withheld.is_withheld(key, &record.version.image));
        let mut template =
            naru_application::pod_template(&self.name, self.spec, &record.version, track, &context)
                .map_err(|error| format!("its podTemplatePatch does not apply: {error}"))?;
        image::pin(&mut template, record.image_digest.as_deref());
        Ok(template)
    }

    pub fn target_template(&self, Target { record, track, .. }: &Target) -> Result<PodTemplateSpec, String> {
        self.template(record, *track)
    }

    pub fn claim(&self) -> Option<Arc<PersistentVolumeClaim>> {
        self.get(&self.name.data_name())
    }

    /// Whether the spec, or a copy of the volume, keeps the application stopped.
    pub fn is_stopped(&self) -> bool {
        self.spec.stopped
            || self
                .claim()
                .and_then(|claim| VolumeLock::of(&claim))
                .is_some_and(|lock| lock.stops_application)
    }

    /// The stored condition `Ready`, if it is about the current spec.
    pub fn last_ready(&self) -> Option<&'a Condition> {
        let status = self.application.status.as_ref()?;
        status.condition(READY).filter(|_| status.observed_generation == self.application.metadata.generation)
    }

    /// Whether the current spec was in place at the last reconcile.
    pub fn was_ready(&self) -> bool {
        self.last_ready().is_some_and(|ready| ready.status == "True")
    }

    pub fn secret_version(&self) -> Option<&str> {
        self.secrets.own.as_ref()?.metadata.resource_version.as_deref()
    }

    /// Whether a Secret has changed in any way since the stored status.
    pub fn is_secret_new(&self) -> bool {
        let observed = self.application.status.as_ref().and_then(|status| status.observed_secrets.as_deref());
        let others = self.application.status.as_ref().map(|status| &status.observed_other_secrets);
        observed != self.secret_version()
            || others.is_some_and(|others| *others != self.secrets.other_versions())
    }

    /// The [`Self::write_error`] if the API has refused the object, or if the error has lasted.
    pub fn write_problem(&self) -> Option<NotReady> {
        let error = self.write_error?;
        let is_refusal =
            matches!(error, ApiError::Denied(_)) || matches!(error.code(), 400 | 403 | 413 | 422);
        let reason = if is_refusal { REFUSED } else { WRITE_FAILED };
        (is_refusal || self.lasting_error.is_some())
            .then(|| NotReady { reason, message: shortened(&error.to_string()) })
    }

    /// The time in which a pod must become ready. New migrations get as long as a release command.
    pub fn deadline(&self) -> Duration {
        let stable = self.application.status.as_ref().and_then(|status| status.record(status.version?));
        let applied = stable.and_then(|record| record.version.migrations.as_ref());
        if self.spec.version.migrations.as_ref().is_some_and(|wanted| Some(wanted) != applied) {
            return naru_application::task::release_timeout(self.spec);
        }
        let seconds = self.spec.progress_deadline_seconds;
        seconds.map_or(DEFAULT_DEADLINE, |seconds| Duration::from_secs(seconds.unsigned_abs().into()))
    }

    /// A program's output without the values of secrets. They are replaced by line, since the output may be cut.
    pub fn redact(&self, text: &str) -> String {
        let values = self.secrets.used().flat_map(|secret| secret.data.iter().flatten());
        let lines = values.filter_map(|(_, value)| std::str::from_utf8(&value.0).ok()).flat_map(str::lines);
        masked(text, lines.filter(|line| line.len() >= SHORTEST_REDACTED))
    }

    /// Whether the entry has the application's labels, and no controller of another kind.
    fn is_own(&self, entry: &Entry) -> bool {
        is_labelled(entry, &self.name)
            && controller_of(&entry.meta).is_none_or(|owner| owner.kind == self.application.kind)
    }
}

/// `text` with `***` for each run of bytes that belong to a value. Values may overlap, as a name does with its URL.
fn masked<'a>(text: &str, values: impl Iterator<Item = &'a str>) -> String {
    let mut is_secret = vec![false; text.len()];
    for (start, value) in values.flat_map(|value| text.match_indices(value)) {
        is_secret[start..start + value.len()].fill(true);
    }
    let mut masked = String::new();
    for (index, character) in text.char_indices() {
        if !is_secret[index] {
            masked.push(character);
        } else if index == 0 || !is_secret[index - 1] {
            masked.push_str("***");
        }
    }
    masked
}

fn is_labelled(entry: &Entry, name: &ApplicationName) -> bool {
    ApplicationName::in_labels(&entry.meta.labels) == Some(name.name.as_str())
}

/// Whether the object is being deleted, or will be with the earlier Application that owns it.
fn is_leaving(entry: &Entry, application: &Application) -> bool {
    entry.meta.deletion_timestamp.is_some()
        || controller_of(&entry.meta)
            .is_some_and(|owner| owner.kind == application.kind && owner.uid != application.uid())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_that_contains_another_is_masked_as_a_whole() {
        let values = ["shop", "postgres://u:hünter2@db/shop"];
        assert_eq!(masked("no postgres://u:hünter2@db/shop for shop", values.into_iter()), "no *** for ***");
    }
}
