//! Logs a line of JSON for each request, on gateways that enable it.
//!
//! Lines are written in the background. When the queue is full they are dropped, and counted in the next line.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    path::{Path, PathBuf},
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    task::{Context, Poll},
    time::{Instant, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use http::{Request, Response, header};
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt as _;
use naru_records::REQUEST_ID;
use serde_json::{Value, json};

use super::{Body, BoxError, connection::Client};

const FILE: &str = "access.log";
/// The file is rotated at this size, in bytes. There are two files at most.
const MAX_SIZE: u64 = 64 << 20;
/// The maximum number of queued lines.
const WAITING: usize = 4096;

pub struct AccessLog {
    dir: PathBuf,
    /// The writer is started with the first line.
    writer: OnceLock<SyncSender<Value>>,
    lost: AtomicU64,
}

/// The fields of a log line that are known before the response.
pub struct Record {
    fields: Value,
    started: Instant,
}

impl Record {
    pub fn new<B>(client: &Client, request: &Request<B>) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let header =
            |name| request.headers().get(name).and_then(|value: &http::HeaderValue| value.to_str().ok());
        let host = request.uri().host().or_else(|| header(header::HOST));
        let fields = json!({
            "time": now.as_millis() as u64,
            "client": client.address.to_string(),
            "method": request.method().as_str(),
            "host": host,
            "path": request.uri().path_and_query().map(|path| path.as_str()),
            "protocol": format!("{:?}", request.version()),
            "userAgent": header(header::USER_AGENT),
            "route": null,
        });
        Self { fields, started: Instant::now() }
    }

    pub fn set_route(&mut self, route: &str) {
        self.fields["route"] = route.into();
    }
}

impl AccessLog {
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, writer: OnceLock::new(), lost: AtomicU64::new(0) }
    }

    /// Writes the line when the client has the whole response, or has disconnected.
    pub fn follow(log: &Arc<Self>, mut record: Record, response: Response<Body>) -> Response<Body> {
        record.fields["status"] = response.status().as_u16().into();
        if let Some(id) = response.headers().get(REQUEST_ID).and_then(|id| id.to_str().ok()) {
            record.fields["requestId"] = id.into();
        }
        let log = Arc::clone(log);
        response.map(|body| Followed { body, log, record, bytes: 0 }.boxed_unsync())
    }

    fn write(&self, record: &mut Record, bytes: u64) {
        let mut line = record.fields.take();
        line["bytes"] = bytes.into();
        line["milliseconds"] = (record.started.elapsed().as_micros() as f64 / 1000.0).into();
        let lost = self.lost.swap(0, Relaxed);
        if lost > 0 {
            line["lostBefore"] = lost.into();
        }
        let writer = self.writer.get_or_init(|| {
            let (sender, lines) = sync_channel(WAITING);
            let dir = self.dir.clone();
            let thread = std::thread::Builder::new().name("access log".to_owned());
            if let Err(error) = thread.spawn(move || write_all(&dir, &lines)) {
                tracing::warn!(%error, "requests are not logged");
            }
            sender
        });
        if writer.try_send(line).is_err() {
            self.lost.fetch_add(lost + 1, Relaxed);
        }
    }
}

fn write_all(dir: &Path, lines: &Receiver<Value>) {
    let mut file = None;
    while let Ok(line) = lines.recv() {
        if let Err(error) = write_line(dir, &mut file, &format!("{line}\n")) {
            tracing::debug!(%error, "a request is not logged");
            file = None;
        }
    }
}

/// Appends a line to the access log, opening or rotating it as needed. `file` holds the open file and its size.
fn write_line(dir: &Path, file: &mut Option<(File, u64)>, line: &str) -> io::Result<()> {
    let path = dir.join(FILE);
    if file.take_if(|(_, size)| *size > MAX_SIZE).is_some() {
        fs::rename(&path, dir.join("access.log.1"))?;
    }
    let (file, size) = match file {
        Some(open) => open,
        None => {
            fs::create_dir_all(dir)?;
            let opened = OpenOptions::new().create(true).append(true).open(&path)?;
            let size = opened.metadata()?.len();
            file.insert((opened, size))
        }
    };
    *size += line.len() as u64;
    file.write_all(line.as_bytes())
}

/// A body that counts the bytes sent.
struct Followed {
    body: Body,
    log: Arc<AccessLog>,
    record: Record,
    bytes: u64,
}

impl http_body::Body for Followed {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        if let Poll::Ready(Some(Ok(frame))) = &frame {
            self.bytes += frame.data_ref().map_or(0, Bytes::len) as u64;
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Followed {
    fn drop(&mut self) {
        self.log.write(&mut self.record, self.bytes);
    }
}
