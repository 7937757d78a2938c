//! Reports the resizes of the pod: each start, delay, failure and end once.

use super::{Worker, is_final};
use crate::{
    pod::{
        PodView,
        reconcile::first_unfit,
        resize::{self, Pending},
    },
    status::EventKind,
};

impl Worker {
    /// Records whether the requested sizes were accepted. The pod continues with those of `agreed`.
    pub(super) fn record_resize(&mut self, desired: &PodView, agreed: &PodView, pending: Option<&Pending>) {
        let is_over = self.memory.termination.is_some() || self.reported.as_deref().is_some_and(is_final);
        if is_over {
            return;
        }
        let generation = desired.generation().unwrap_or_default();
        if !resize::has_same_sizes(agreed, &self.pod) {
            // Errors about other sizes do not apply to these.
            self.memory.resize_errors.clear();
            self.reported_resize.in_progress = Some(generation);
            self.emit_resize_event(
                EventKind::Normal,
                "ResizeStarted",
                resize::event_message("started", agreed, None),
            );
        }
        let current = pending.map(|pending| (pending.reason, generation));
        if let Some(pending) = pending.filter(|_| current != self.reported_resize.pending) {
            let message = resize::event_message(pending.reason.as_str(), desired, Some(&pending.message));
            self.emit_resize_event(EventKind::Warning, pending.reason.event(), message);
        }
        self.reported_resize.pending = current;
    }

    /// Reports a resize as complete once all running containers have their new resources. Other containers get them
    /// when they start.
    pub(super) fn record_resized(&mut self) {
        if self.reported_resize.in_progress.is_some()
            && first_unfit(&self.pod, &self.observed, &self.memory).is_none()
        {
            self.reported_resize.in_progress = None;
            let message = resize::event_message("completed", &self.pod, None);
            self.emit_resize_event(EventKind::Normal, "ResizeCompleted", message);
        }
    }

    /// Records the runtime's reason (`why`) for failing to resize a container.
    pub(super) fn record_resize_error(&mut self, container: &str, why: &str) {
        let known = self.memory.resize_errors.insert(container.into(), why.into());
        if known.as_deref() != Some(why) {
            let message = resize::event_message("error", &self.pod, Some(why));
            self.emit_resize_event(EventKind::Warning, "ResizeError", message);
        }
    }

    fn emit_resize_event(&self, kind: EventKind, reason: &'static str, message: String) {
        self.context.node.events.pod(&self.pod.identity, kind, reason, message);
    }
}
