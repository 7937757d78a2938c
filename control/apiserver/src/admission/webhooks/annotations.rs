//! Audit annotations about webhooks, with the keys that Kubernetes uses.

use std::fmt;

use serde::Serialize;
use serde_json::Value;

use super::{AdmissionRequest, Hook};
use naru_access::audit::Level;

/// The round and position in which a webhook was called: `round_0_index_2`.
#[derive(Debug, Clone, Copy)]
pub(super) struct CallPosition {
    /// 0, or 1 for the reinvocation round.
    pub round: usize,
    pub index: usize,
}

impl fmt::Display for CallPosition {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "round_{}_index_{}", self.round, self.index)
    }
}

// The fields stand in Kubernetes' order, as people search logs for text.
#[derive(Serialize)]
struct Mutation<'a> {
    configuration: &'a str,
    webhook: &'a str,
    mutated: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Patch<'a> {
    configuration: &'a str,
    webhook: &'a str,
    patch: &'a Value,
    patch_type: &'static str,
}

/// Records that a mutating webhook was called, and whether it changed the object.
pub(super) fn mutation(request: &AdmissionRequest<'_>, hook: &Hook, position: CallPosition, mutated: bool) {
    request.call.annotate(Level::Metadata, || {
        let value = Mutation { configuration: &hook.configuration, webhook: &hook.name, mutated };
        (format!("mutation.webhook.admission.k8s.io/{position}"), text(&value))
    });
}

/// Records the webhook's patch, at audit level `Request`, which also shows bodies.
pub(super) fn patch(request: &AdmissionRequest<'_>, hook: &Hook, position: CallPosition, patch: &Value) {
    request.call.annotate(Level::Request, || {
        let (configuration, webhook) = (&*hook.configuration, &*hook.name);
        let value = Patch { configuration, webhook, patch, patch_type: "JSONPatch" };
        (format!("patch.webhook.admission.k8s.io/{position}"), text(&value))
    });
}

/// Records that a request proceeded although the webhook failed. `kind` is `mutation` or `validating`.
pub(super) fn failed_open(request: &AdmissionRequest<'_>, hook: &Hook, kind: &str, position: CallPosition) {
    request.call.annotate(Level::Metadata, || {
        (format!("failed-open.{kind}.webhook.admission.k8s.io/{position}"), hook.name.clone())
    });
}

fn text(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}
