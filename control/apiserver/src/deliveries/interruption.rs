//! Recognizes a delivery that has failed because its pod was deleted, as in a rollout or a drain.
//!
//! That is no fault of the message, so it costs no attempt. A container that crashes, or that its node kills or evicts, keeps
//! its pod. Such an attempt counts, or else a message that causes it would be delivered forever.

use naru_data::{Consumer, DeliveryOutcome};
use naru_store::{Key, Snapshot};

/// Whether the consumer's pod is being deleted, or is gone.
pub fn is_pod_deleted(view: &Snapshot, namespace: &str, consumer: &Consumer) -> bool {
    let pod = view.get(&Key::new("pods", namespace, &consumer.pod));
    pod.is_none_or(|pod| pod.meta.uid != consumer.pod_uid || pod.meta.deletion_timestamp.is_some())
}

/// Whether a container that is stopped can cause this outcome. For a guest, the host responds with 500.
pub fn may_be_interruption(outcome: &DeliveryOutcome) -> bool {
    matches!(outcome, DeliveryOutcome::Failed(_) | DeliveryOutcome::Responded { status: 500.., .. })
}
