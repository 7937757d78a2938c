//! Copies image content from other members, and checks whether they have copied this member's content.
//! The backups of volumes are read in the same way.
//!
//! A member that hangs must not block copying from the others: all are queried at once, and each step has a deadline.
//!
//! An import completes when most voters have the image. A new member can vote before it has all images.

use std::{io, sync::Arc, time::Duration};

use futures::{
    FutureExt as _, Stream, StreamExt as _,
    future::BoxFuture,
    stream::{self, FuturesUnordered},
};
use http::StatusCode;
use http_body_util::BodyExt as _;
use naru_apiserver::{
    images::{ImageCopies, ImageLibrary},
    volumes::{BackupBody, BackupPeers},
};
use naru_store::{MemberStatus, Role, Store};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::members::{MemberResponse, MemberTransport};

/// The retry delay after an image could not be copied.
const RETRY: Duration = Duration::from_secs(2);
/// The number of failed rounds of copying after which the images count as lost.
const ROUNDS_BEFORE_WARNING: u64 = 5;
/// The interval at which a member checks for missing images.
const CHECK_INTERVAL: Duration = Duration::from_mins(1);
/// The timeout for the start of a member's response, and for each chunk of it.
const RESPONSE_DEADLINE: Duration = Duration::from_secs(5);
/// The timeout for each chunk of a backup, whose transfer is not retried.
const BACKUP_DEADLINE: Duration = Duration::from_mins(1);
/// The interval for polling whether a member has copied content.
const COPY_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The other members, as sources and replicas of image content.
pub(crate) struct OtherMembers {
    pub store: Store,
    pub transport: Arc<MemberTransport>,
    /// The name of this member.
    pub own_name: String,
    /// The images whose content this member lacks, and has failed to copy for a while. Locked only briefly.
    pub lost_images: Mutex<Vec<String>>,
}

impl OtherMembers {
    /// Copies the content of images as soon as their names appear. Never returns.
    pub async fn copy_images(self: Arc<Self>, images: Arc<ImageLibrary>) {
        let mut failed_rounds = 0;
        loop {
            let since = self.store.snapshot().revision();
            let mut sources: Vec<String> = self.others().into_iter().map(|member| member.address).collect();
            let mut is_complete = true;
            for digest in images.missing() {
                is_complete &= self.copy(&images, &digest, &mut sources).await;
            }
            failed_rounds = if is_complete { 0 } else { failed_rounds + 1 };
            let lost = if failed_rounds < ROUNDS_BEFORE_WARNING {
                Vec::new()
            } else {
                images.names_without_content()
            };
            self.lost_images.lock().clone_from(&lost);
            if failed_rounds == ROUNDS_BEFORE_WARNING {
                tracing::warn!(
                    images = lost.join(", "),
                    "this member cannot get the content of images; start a member that has it, or import them again"
                );
            }
            // Also if blobs are missing: the disk may be too full for them.
            if self.store.members().len() > 1 {
                images.tidy().await;
            }
            images.changed(since, if is_complete { CHECK_INTERVAL } else { RETRY }).await;
        }
    }

    /// Copies content from the first of the addresses in `sources` that has it, and returns whether one did.
    /// Unresponsive addresses are removed from the list, so that the next copy does not wait for them.
    async fn copy(&self, images: &ImageLibrary, digest: &str, sources: &mut Vec<String>) -> bool {
        let path = &format!("/naru/v1/blobs/{digest}?wait=false");
        let fetch = |address: String| async move { (self.get(&address, path).await, address) };
        let mut responses: FuturesUnordered<_> = sources.iter().cloned().map(fetch).collect();
        while let Some((result, address)) = responses.next().await {
            let error = match result {
                Ok(MemberResponse { response, connection: _connection }) => {
                    let body = without_stalls(response.into_body().into_data_stream(), RESPONSE_DEADLINE);
                    let Err(error) = images.copy(digest, Box::pin(body)).await else { return true };
                    io::Error::other(error)
                }
                Err(error) => error,
            };
            tracing::debug!(%error, digest, address, "cannot copy the content of an image");
            if error.kind() == io::ErrorKind::TimedOut {
                sources.retain(|source| *source != address);
            }
        }
        false
    }

    /// Waits until the member at `address` has the image content with this digest.
    async fn has_copied(&self, address: &str, digest: &str) {
        // A member that knows the name responds once it has the content. The body is not read.
        let path = format!("/naru/v1/blobs/{digest}");
        while self.get(address, &path).await.is_err() {
            sleep(COPY_CHECK_INTERVAL).await;
        }
    }

    /// Sends a GET request. Fails unless the response has the status 200.
    async fn get(&self, address: &str, path: &str) -> io::Result<MemberResponse> {
        let response = timeout(RESPONSE_DEADLINE, self.transport.get(address, path)).await??;
        match response.response.status() {
            StatusCode::OK => Ok(response),
            status => Err(io::Error::other(format!("responded with {status}"))),
        }
    }
}

impl ImageCopies for OtherMembers {
    fn others(&self) -> Vec<MemberStatus> {
        self.store.members().into_iter().filter(|member| member.name != self.own_name).collect()
    }

    fn is_at<'a>(&'a self, address: &'a str, digest: &'a str) -> BoxFuture<'a, bool> {
        // The body is not read.
        async move { self.get(address, &format!("/naru/v1/blobs/{digest}?wait=false")).await.is_ok() }.boxed()
    }

    fn reach_majority<'a>(&'a self, digest: &'a str) -> BoxFuture<'a, ()> {
        let voters = self.store.members().into_iter().filter(|member| member.role != Role::Learner);
        let copies: FuturesUnordered<_> = voters
            .map(|voter| async move {
                if voter.name != self.own_name {
                    self.has_copied(&voter.address, digest).await;
                }
            })
            .collect();
        let majority = copies.len() / 2 + 1;
        copies.take(majority).collect::<()>().boxed()
    }
}

impl BackupPeers for OtherMembers {
    fn peers(&self) -> Vec<MemberStatus> {
        self.others()
    }

    fn download<'a>(&'a self, address: &'a str, path: &'a str) -> BoxFuture<'a, io::Result<BackupBody>> {
        Box::pin(async move {
            let MemberResponse { response, connection } = self.get(address, path).await?;
            let body = without_stalls(response.into_body().into_data_stream(), BACKUP_DEADLINE);
            let body = body.map(move |piece| {
                // The stream owns the connection.
                let _ = &connection;
                piece.map_err(io::Error::other)
            });
            Ok(Box::pin(body) as BackupBody)
        })
    }
}

/// The chunks of `body`, and an error whenever the next one takes longer than `limit`.
fn without_stalls<T, E: ToString>(
    body: impl Stream<Item = Result<T, E>> + Unpin,
    limit: Duration,
) -> impl Stream<Item = Result<T, String>> {
    stream::unfold(body, move |mut body| async move {
        let piece = match timeout(limit, body.next()).await {
            Ok(piece) => piece?.map_err(|error| error.to_string()),
            Err(_) => Err(format!("nothing has arrived for {limit:?}")),
        };
        Some((piece, body))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_body_that_stalls_fails() {
        let (pieces, limit) = (|| stream::iter([Ok::<_, String>(1)]), Duration::from_millis(10));
        assert_eq!(without_stalls(pieces(), limit).collect::<Vec<_>>().await, [Ok(1)]);
        let stalled = without_stalls(pieces().chain(stream::pending()), limit).take(2);
        assert_eq!(stalled.collect::<Vec<_>>().await, [Ok(1), Err("nothing has arrived for 10ms".into())]);
    }
}
