//! Tells the runtime when the pod's containers may idle in place: while the pod is ready.

use super::Worker;
use crate::{pod::Role, status::EventKind};

impl Worker {
    /// Sends what has changed since the last call, for the containers with an idle timeout. The next step repeats a failed call.
    pub(super) async fn update_idling(&mut self) {
        let conditions = self.reported.as_ref().and_then(|status| status.conditions.as_deref());
        let is_allowed = self.memory.termination.is_none()
            && conditions.unwrap_or_default().iter().any(|it| it.type_ == "Ready" && it.status == "True");
        self.may_idle.retain(|id, _| self.observed.container(id).is_some());
        let node = &self.context.node;
        for record in &self.observed.containers {
            if !record.has_idle_timeout
                || !record.is_running()
                || self.may_idle.get(&record.id) == Some(&is_allowed)
            {
                continue;
            }
            let Some((_, role @ (Role::Main | Role::Sidecar))) = self.pod.container(&record.name) else {
                continue;
            };
            let Ok(rejection) = node.runtime.allow_idling(&record.id, is_allowed).await else { continue };
            self.may_idle.insert(record.id.clone(), is_allowed);
            if let Some(reason) = rejection.filter(|_| is_allowed) {
                let message = format!(
                    "the annotation wasm.naru.dev/idle-timeout has no effect on this container: {reason}"
                );
                let container = (record.name.as_str(), role);
                node.events.container(
                    &self.pod.identity,
                    container,
                    EventKind::Warning,
                    "NeverIdle",
                    message,
                );
            }
        }
    }
}
