//! Decides whether a version gets [its first request](naru_application::first_request), or the check of a Linux server's start.

use k8s_openapi::api::core::v1::PodTemplateSpec;
use naru_application::{VersionRecord, VersionState, claim, first_request, names::Track};
use naru_model::pod::DRAIN_PORT;

use super::{history::Target, inputs::Inputs};

/// The annotation for the target's Deployment, whose pod template is `template`. `None` if no check is due.
pub fn annotation(inputs: &Inputs<'_>, target: &Target, template: &PodTemplateSpec) -> Option<String> {
    let record = &target.record;
    if !target.is_trial || has_been_ready(inputs, record) {
        return None;
    }
    let host = inputs.context.host.as_deref();
    let Some(host) = host.filter(|_| first_request::is_wanted(inputs.spec, &record.version, template)) else {
        // Even without a request, the node of a server looks for refused writes in the log of its start.
        let annotations = template.metadata.as_ref().and_then(|metadata| metadata.annotations.as_ref());
        let is_checked_server = annotations.is_some_and(|all| all.contains_key(DRAIN_PORT))
            && record.version.first_request != Some(false);
        return (is_checked_server || first_request::has_migrations(template))
            .then(|| first_request::WITHOUT_REQUEST.into());
    };
    // With files in a claim, the old pod stops before the new one starts.
    let is_exclusive = template.spec.as_ref().is_some_and(|pod| claim::is_exclusive(&inputs.name, pod));
    let has_stable = inputs.application.status.as_ref().is_some_and(|status| status.version.is_some());
    let serving = (has_stable && !is_exclusive).then(|| inputs.name.name_of(Track::Stable));
    let is_server = first_request::is_server(&record.version);
    let annotation = if is_server { first_request::server_annotation } else { first_request::annotation };
    Some(annotation(host, serving.as_deref()))
}

/// Whether a pod of this program with these settings has been ready, as for a promotion, a rollback or a restart.
fn has_been_ready(inputs: &Inputs<'_>, record: &VersionRecord) -> bool {
    let version = &record.version;
    let was_ready = |record: &VersionRecord| record.has_served() || record.state == VersionState::Canary;
    // A restart pulls a tag again, which may mean another program by now.
    let is_same = |other: &VersionRecord| {
        other.version == *version || (version.image.contains('@') && version.is_restart_of(&other.version))
    };
    let mut history = inputs.application.status.iter().flat_map(|status| &status.history);
    // Only a ready pod or a release command gives a tag its digest.
    (record.image_digest.is_some() && version.release.is_empty())
        || history.any(|other| was_ready(other) && is_same(other))
}
