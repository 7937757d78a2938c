//! A receiver of alerts. It has its own thread, so that it responds while the test waits for a command.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    sync::Arc,
};

use parking_lot::Mutex;
use serde_json::Value;

use crate::{DEADLINE, eventually_within};

pub struct Webhook {
    /// Ends with [`Self::TOKEN`].
    pub url: String,
    inbox: Arc<Mutex<Inbox>>,
}

#[derive(Default)]
struct Inbox {
    alerts: Vec<Value>,
    is_down: bool,
}

impl Webhook {
    pub const TOKEN: &str = "webhook-token";

    pub async fn start() -> Self {
        Self::listen(TcpListener::bind("127.0.0.1:0").expect("a free port"))
    }

    pub fn listen(listener: TcpListener) -> Self {
        let url = format!("http://{}/{}", listener.local_addr().expect("it listens"), Self::TOKEN);
        let inbox = Arc::<Mutex<Inbox>>::default();
        let shared = inbox.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // The sender may have been killed.
                let _ = receive(&stream, &shared);
            }
        });
        Self { url, inbox }
    }

    /// While it is down, it responds with 503, and keeps nothing.
    pub fn set_down(&self, is_down: bool) {
        self.inbox.lock().is_down = is_down;
    }

    /// The alerts of all accepted notifications, oldest first.
    pub fn alerts(&self) -> Vec<Value> {
        self.inbox.lock().alerts.clone()
    }

    /// Waits for an alert with this name and status, and returns the latest.
    pub async fn wait_for(&self, name: &str, status: &str) -> Value {
        eventually_within(3 * DEADLINE, &format!("the alert {name} is {status}"), async || {
            let alerts = self.alerts();
            let found = alerts
                .iter()
                .rfind(|alert| alert["labels"]["alertname"] == name && alert["status"] == status);
            found.cloned().ok_or(Value::Array(alerts))
        })
        .await
    }
}

fn receive(mut stream: &TcpStream, inbox: &Mutex<Inbox>) -> io::Result<()> {
    stream.set_read_timeout(Some(DEADLINE))?;
    let mut reader = BufReader::new(stream);
    let head: Vec<_> =
        reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let payload: Value = serde_json::from_reader(reader.take(length.unwrap_or(0)))?;
    let mut inbox = inbox.lock();
    if inbox.is_down {
        return stream.write_all(b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n");
    }
    inbox.alerts.extend(payload["alerts"].as_array().into_iter().flatten().cloned());
    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
}
