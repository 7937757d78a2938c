//! Finds the responses whose clients have stopped reading. Their guests wait to write, and hold instances meanwhile.

use std::{
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http::{Response, header::CONTENT_LENGTH};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use naru_wasm_engine::{HttpBody, NetworkError};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The bytes of a response that fit into the buffers on its way, whatever the client does.
const BUFFERED: u64 = 32 << 10;
/// A response is stalled if its client has not asked for the next frame within this time.
const MAX_STALL: Duration = Duration::from_secs(2);

/// The long responses of a container, oldest first. Locked briefly, and never while a download is locked.
#[derive(Default)]
pub struct Downloads(Mutex<Vec<Weak<Mutex<Download>>>>);

/// Locked while its body is polled, which may run the guest.
pub struct Download {
    /// `None` once it is cut off.
    body: Option<HttpBody>,
    /// The time of the last frame. `None` while the client waits for the guest.
    unread_since: Option<Instant>,
}

struct DownloadBody<F> {
    download: Arc<Mutex<Download>>,
    sent: u64,
    /// `u64::MAX` if it is unknown.
    length: u64,
    register: Option<F>,
}

/// Watches a response that may be long. `register` is called once it is.
pub fn watch(
    response: Response<HttpBody>,
    register: impl FnOnce(Weak<Mutex<Download>>) + Send + Unpin + 'static,
) -> Response<HttpBody> {
    let declared =
        response.headers().get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    let length = declared.unwrap_or(u64::MAX);
    if length <= BUFFERED {
        return response;
    }
    response.map(|body| {
        let download = Arc::new(Mutex::new(Download { body: Some(body), unread_since: None }));
        DownloadBody { download, sent: 0, length, register: Some(register) }.boxed_unsync()
    })
}

impl Downloads {
    pub fn add(&self, download: Weak<Mutex<Download>>) {
        self.0.lock().push(download);
    }

    /// Forgets finished responses, and returns the number of the others.
    pub fn prune(&self) -> usize {
        let mut downloads = self.0.lock();
        downloads.retain(|download| download.strong_count() > 0);
        downloads.len()
    }

    /// Cuts off the stalled responses except the `spared` oldest, and returns how many.
    pub fn cut_off_stalled(&self, spared: usize) -> usize {
        let downloads: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        let unpolled = downloads.iter().filter_map(|download| download.try_lock());
        let stalled = unpolled
            .filter(|download| download.unread_since.is_some_and(|since| since.elapsed() >= MAX_STALL));
        let mut count = 0;
        for mut download in stalled.skip(spared) {
            *download = Download { body: None, unread_since: None };
            count += 1;
        }
        count
    }
}

impl<F: FnOnce(Weak<Mutex<Download>>) + Unpin> Body for DownloadBody<F> {
    type Data = Bytes;
    type Error = NetworkError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, NetworkError>>> {
        let Self { download, sent, length, register } = self.get_mut();
        let mut state = download.lock();
        state.unread_since = None;
        let Some(body) = &mut state.body else {
            return Poll::Ready(Some(Err(NetworkError::Other("the response was read too slowly".into()))));
        };
        let frame = ready!(Pin::new(body).poll_frame(context));
        let data = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
        *sent += data.map_or(0, Bytes::len) as u64;
        if data.is_some() && (BUFFERED..*length).contains(sent) {
            state.unread_since = Some(Instant::now());
            drop(state);
            if let Some(register) = register.take() {
                register(Arc::downgrade(download));
            }
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.download.lock().body.as_ref().is_some_and(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.download.lock().body.as_ref().map(Body::size_hint).unwrap_or_default()
    }
}
