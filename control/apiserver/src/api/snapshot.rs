//! `GET /naru/v1/snapshot`: the state of the whole cluster with all its secrets, for those who may read the path.
//!
//! A member that reaches no majority refuses, unless the query has `allowStale=true`.

use std::{io, time::Duration};

use bytes::Bytes;
use futures::stream;
use http::{HeaderValue, Response, StatusCode, header};
use k8s_openapi::jiff::Timestamp;
use naru_backup::{Backup, ClusterState, Pieces};
use naru_model::ApiError;
use naru_store::{Snapshot, StoreError};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};

use super::{ServerState, body::Body, exchange::Exchange, key_value::api_error, responses::json_response};

/// The time by which a client may fall behind [`MIN_BYTES_PER_SECOND`]. The data store cannot reuse space while a snapshot
/// holds its view.
const MAX_LAG: Duration = Duration::from_mins(1);
const MIN_BYTES_PER_SECOND: u32 = 64 << 10;
const NO_MAJORITY: &str = "this member reaches no majority of the control plane, and may lack the latest writes; use \
                           another member, or `naru snapshot save --allow-stale`";

impl ServerState {
    /// Collects the contents of a snapshot. They include all acknowledged writes, unless `allows_stale`.
    pub async fn collect_backup(&self, allows_stale: bool) -> Result<Backup, ApiError> {
        let catch_up = async || {
            if allows_stale {
                return Ok(());
            }
            self.registry.store().read_index().await.map(drop).map_err(|error| match error {
                StoreError::NoLeader => ApiError::Unavailable(NO_MAJORITY.into()),
                other => other.into(),
            })
        };
        // This may take long, so it comes before the views, which are then moments apart.
        self.images.repair().await;
        // The snapshot has every write that was acknowledged before this time.
        let created = Timestamp::now();
        // The objects say whether there are any values and data.
        catch_up().await?;
        let values = match &self.key_value {
            Some(key_value) => key_value.snapshot_for_backup(allows_stale).await.map_err(api_error)?,
            None => Snapshot::default(),
        };
        let data = match &self.data {
            Some(data) => data.view_for_backup(allows_stale).await,
            None => Ok(None),
        };
        let data = data.map_err(|error| ApiError::Unavailable(error.to_string()))?;
        // The objects must not be older than these: they have their namespaces, and the records that start their stores.
        catch_up().await?;
        let (objects, frozen) = self.images.freeze().await;
        let state = ClusterState {
            objects,
            values,
            data,
            images: frozen.files.clone(),
            images_guard: Box::new(frozen),
        };
        Backup::collect(&self.backup, state, created).map_err(|error| ApiError::Internal(error.to_string()))
    }
}

pub async fn handle(exchange: &Exchange<'_>) -> Result<Response<Body>, ApiError> {
    exchange.get_only()?;
    let state = exchange.state;
    let pieces = state.collect_backup(exchange.query.flag("allowStale")).await?.into_pieces(None);
    let (sender, receiver) = mpsc::channel(1);
    // The body is not polled while the client stalls, so a task has the timeout. It ends when the client disconnects.
    state.supervisor.spawn_until_shutdown(async move {
        if let Err(error) = forward(pieces, sender).await {
            tracing::warn!(%error, "a snapshot was not completed");
        }
    });
    let mut response = json_response(StatusCode::OK, body(receiver));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/x-tar"));
    Ok(response)
}

/// Sends all pieces, and then `None`.
async fn forward(mut pieces: Pieces, sender: mpsc::Sender<Option<Bytes>>) -> io::Result<()> {
    let mut allowed = MAX_LAG;
    loop {
        let piece = pieces.next_piece().await?;
        let (length, began) = (piece.as_ref().map(Bytes::len), Instant::now());
        let sent = timeout(allowed, sender.send(piece)).await;
        let sent = sent.map_err(|_| io::Error::other("the client reads too slowly"))?;
        sent.map_err(|_| io::Error::other("the client has disconnected"))?;
        let Some(length) = length else { return Ok(()) };
        let earned = Duration::from_secs(length as u64) / MIN_BYTES_PER_SECOND;
        allowed = (allowed + earned).saturating_sub(began.elapsed()).min(MAX_LAG);
    }
}

/// The pieces of [`forward`]. The body fails unless that has sent the end.
fn body(mut receiver: mpsc::Receiver<Option<Bytes>>) -> Body {
    Body::Fallible(Box::pin(stream::poll_fn(move |context| {
        receiver.poll_recv(context).map(|received| match received {
            Some(piece) => piece.map(Ok),
            None => Some(Err(io::Error::other("the snapshot is incomplete"))),
        })
    })))
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use naru_backup::BackupSources;

    use super::*;

    /// A snapshot with one image, which is said to have `size` bytes, and has 100.
    async fn is_received(size: u64) -> bool {
        let dir = tempfile::tempdir().unwrap();
        let image = dir.path().join("image");
        std::fs::write(&image, [0; 100]).unwrap();
        let state = ClusterState {
            objects: Snapshot::default(),
            values: Snapshot::default(),
            data: None,
            images: vec![(image, size)],
            images_guard: Box::new(()),
        };
        let sources = BackupSources { root: dir.path().into(), ..BackupSources::default() };
        let pieces = Backup::collect(&sources, state, Timestamp::UNIX_EPOCH).unwrap().into_pieces(None);
        let (sender, receiver) = mpsc::channel(1);
        tokio::join!(forward(pieces, sender), body(receiver).collect()).1.is_ok()
    }

    #[tokio::test]
    async fn a_snapshot_that_fails_midway_breaks_off_the_response() {
        assert!(is_received(100).await);
        assert!(!is_received(101).await);
    }
}
