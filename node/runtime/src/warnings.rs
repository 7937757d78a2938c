//! Warnings about pods and the node, which the agent turns into events.

use std::sync::Arc;

use futures::{Stream, stream};
use k8s_cri::v1::PodSandboxMetadata;
use naru_protocol::dataplane::{PodKey, PodWarning};
use tokio::sync::{Mutex, mpsc};

/// The number of warnings that wait for an agent. Further ones are dropped.
const QUEUE: usize = 1024;
/// The length at which a message is cut off, since guests choose parts of it.
const MAX_MESSAGE_BYTES: usize = 4096;

/// The queue of warnings. Clones share it.
#[derive(Clone)]
pub struct Warnings {
    sender: mpsc::Sender<PodWarning>,
    queue: Arc<Mutex<mpsc::Receiver<PodWarning>>>,
}

impl Default for Warnings {
    fn default() -> Self {
        let (sender, queue) = mpsc::channel(QUEUE);
        Self { sender, queue: Arc::new(Mutex::new(queue)) }
    }
}

impl Warnings {
    /// Queues a warning, without waiting.
    pub fn send(&self, pod: &PodSandboxMetadata, container: &str, reason: &str, mut message: String) {
        let Ok(slot) = self.sender.try_reserve() else { return };
        message.truncate(message.floor_char_boundary(MAX_MESSAGE_BYTES));
        message.shrink_to_fit();
        let PodSandboxMetadata { namespace, name, uid, .. } = pod.clone();
        let pod = Some(PodKey { namespace, name, uid });
        slot.send(PodWarning { pod, container: container.into(), reason: reason.into(), message });
    }

    /// Queues a warning about the node itself, without waiting.
    pub fn send_for_node(&self, reason: &str, message: String) {
        let _ = self.sender.try_send(PodWarning { reason: reason.into(), message, ..PodWarning::default() });
    }

    /// Takes the queued warnings, and all later ones until the stream is dropped.
    pub fn receive(&self) -> impl Stream<Item = PodWarning> + use<> {
        stream::unfold(self.queue.clone(), |queue| async move {
            let warning = queue.lock().await.recv().await?;
            Some((warning, queue))
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, StreamExt as _};

    use super::*;

    #[test]
    fn a_bounded_number_of_short_warnings_waits_for_the_agent() {
        let warnings = Warnings::default();
        for _ in 0..=QUEUE {
            warnings.send(&PodSandboxMetadata::default(), "web", "Reason", "€".repeat(MAX_MESSAGE_BYTES));
        }
        let next = || warnings.receive().boxed().next().now_or_never().flatten();
        let lengths: Vec<_> = std::iter::from_fn(next).map(|warning| warning.message.len()).collect();
        assert_eq!(lengths, [MAX_MESSAGE_BYTES - 1; QUEUE]);
    }
}
