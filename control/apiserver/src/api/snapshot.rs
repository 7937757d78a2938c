//! `GET /naru/v1/snapshot`: the state of the whole cluster with all its secrets, for those who may read the path.
//!
//! A member that reaches no majority refuses, unless the query has `allowStale=true`.

use std::io::{self, BufWriter, Write};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::{HeaderValue, Response, StatusCode, header};
use k8s_openapi::jiff::Timestamp;
use naru_model::ApiError;
use naru_store::{Snapshot, StoreError};
use tokio::sync::mpsc;

use super::{ServerState, body::Body, exchange::Exchange, key_value::api_error, responses::json_response};
use crate::backup::Backup;

const PIECE_BYTES: usize = 256 << 10;
/// The capacity of the queue to the client, in chunks.
const QUEUE: usize = 4;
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
        // The objects say whether there are any values.
        catch_up().await?;
        let values = match &self.key_value {
            Some(key_value) => key_value.snapshot_for_backup(allows_stale).await.map_err(api_error)?,
            None => Snapshot::default(),
        };
        // The objects must not be older than the values: they have their namespaces, and the record that starts their store.
        catch_up().await?;
        let backup = Backup::collect(&self.backup, &self.images, &values, Timestamp::now()).await;
        backup.map_err(ApiError::Internal)
    }
}

pub async fn handle(exchange: &Exchange<'_>) -> Result<Response<Body>, ApiError> {
    exchange.get_only()?;
    let state = exchange.state;
    let backup = state.collect_backup(exchange.query.flag("allowStale")).await?;
    let size = backup.size();
    let (sender, mut receiver) = mpsc::channel(QUEUE);
    // The task stops when the client disconnects.
    tokio::task::spawn_blocking(move || {
        if let Err(error) = backup.write(BufWriter::with_capacity(PIECE_BYTES, Pieces(sender))) {
            tracing::warn!(%error, "a snapshot was not completed");
        }
    });
    // If writing fails, the body ends before its announced length, which the client notices.
    let pieces = stream::poll_fn(move |context| receiver.poll_recv(context));
    let pieces = pieces.take_until(state.shutdown.clone().cancelled_owned());
    let mut response = json_response(StatusCode::OK, Body::stream(pieces));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/x-tar"));
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(size));
    Ok(response)
}

/// A writer that sends its bytes to a channel, in chunks.
struct Pieces(mpsc::Sender<Bytes>);

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Bytes::copy_from_slice(bytes));
        sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
