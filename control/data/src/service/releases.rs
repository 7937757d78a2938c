//! Keeps out members whose release has no data store.
//!
//! Such a member gives applications temporary databases and blobs whenever it runs the controllers. So the store's first use
//! waits until all members that respond are upgraded ([`naru_keyvalue::older_member`]), and a [`ReleaseFence`] keeps the
//! others out when they return.

use std::{
    io::{self, ErrorKind},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use futures::future::{BoxFuture, join};
use naru_store::{MemberStream, Transport};

/// The transport of the cluster's store. Once the data store is in use, it does not connect to members without one.
///
/// Such a member gets no log entries. It lacks the one that started the data store, so Raft never elects it.
pub struct ReleaseFence {
    objects: Arc<dyn Transport>,
    data: Arc<dyn Transport>,
    is_closed: AtomicBool,
}

impl ReleaseFence {
    /// `objects` and `data` lead to those two stores of the other members. `data` must fail with
    /// [`ErrorKind::Unsupported`] for an earlier release.
    pub fn new(objects: Arc<dyn Transport>, data: Arc<dyn Transport>) -> Self {
        Self { objects, data, is_closed: AtomicBool::new(false) }
    }

    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }
}

impl Transport for ReleaseFence {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn MemberStream>>> {
        if !self.is_closed.load(Ordering::Relaxed) {
            return self.objects.connect(address);
        }
        let both = join(self.objects.connect(address.clone()), self.data.connect(address));
        Box::pin(async move {
            match both.await {
                (_, Err(error)) if error.kind() == ErrorKind::Unsupported => Err(io::Error::new(
                    ErrorKind::Unsupported,
                    "it runs a release without the data store, which this cluster uses: upgrade it",
                )),
                (stream, probe) => stream.and_then(|stream| probe.map(|_| stream)),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::future;

    use futures::FutureExt as _;

    use super::*;

    /// Each address states how its member behaves.
    struct ByAddress;

    impl Transport for ByAddress {
        fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn MemberStream>>> {
            let stream: Box<dyn MemberStream> = Box::new(tokio::io::duplex(1).0);
            match address.as_str() {
                "stopped" => future::ready(Err(ErrorKind::ConnectionRefused.into())).boxed(),
                "older" => future::ready(Err(ErrorKind::Unsupported.into())).boxed(),
                _ => future::ready(Ok(stream)).boxed(),
            }
        }
    }

    /// Connects to a member of any release.
    struct AnyRelease;

    impl Transport for AnyRelease {
        fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn MemberStream>>> {
            ByAddress.connect(address.replace("older", "current"))
        }
    }

    #[tokio::test]
    async fn a_closed_fence_keeps_out_older_members_only() {
        let fence = ReleaseFence::new(Arc::new(AnyRelease), Arc::new(ByAddress));
        let error = async |address: &str| fence.connect(address.into()).await.err().map(|error| error.kind());
        assert_eq!(error("older").await, None);
        fence.close();
        assert_eq!(error("older").await, Some(ErrorKind::Unsupported));
        assert_eq!(error("current").await, None);
        // Followers recognize a dead leader by this error.
        assert_eq!(error("stopped").await, Some(ErrorKind::ConnectionRefused));
    }
}
