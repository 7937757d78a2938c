//! `GET /naru/v1/snapshot`: the state of the whole cluster with all its secrets, for those who may read the path.

use std::io::{self, BufWriter, Write};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::{HeaderValue, Response, StatusCode, header};
use k8s_openapi::jiff::Timestamp;
use naru_model::ApiError;
use naru_store::Snapshot;
use tokio::sync::mpsc;

use super::{body::Body, exchange::Exchange, key_value::api_error, responses::json_response};
use crate::backup::Backup;

const PIECE_BYTES: usize = 256 << 10;
/// The capacity of the queue to the client, in chunks.
const QUEUE: usize = 4;

pub async fn handle(exchange: &Exchange<'_>) -> Result<Response<Body>, ApiError> {
    exchange.get_only()?;
    let state = exchange.state;
    // The values come first, so that the objects have their namespaces, and the record that starts their store.
    let values = match &state.key_value {
        Some(key_value) => key_value.snapshot_for_backup().await.map_err(api_error)?,
        None => Snapshot::default(),
    };
    let backup = Backup::collect(&state.backup, &state.images, &values, Timestamp::now()).await;
    let backup = backup.map_err(ApiError::Internal)?;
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
