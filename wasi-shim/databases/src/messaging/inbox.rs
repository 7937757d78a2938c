//! The requests that wait for their responses. Each has a subject of its own.

use std::collections::HashMap;

use naru_wasm_engine::Message;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use uuid::Uuid;

use crate::DatabaseError;

type Response = Result<Message, DatabaseError>;

pub struct Inbox {
    /// The start of all its subjects, with a final dot.
    pub prefix: String,
    /// By subject. A request blocks its instance, so there is at most one for each. Locked only briefly.
    waiting: Mutex<HashMap<String, oneshot::Sender<Response>>>,
}

/// A request's entry in an inbox, until this is dropped.
pub struct PendingRequest<'a> {
    inbox: &'a Inbox,
    pub reply_to: String,
    response: oneshot::Receiver<Response>,
}

impl Default for Inbox {
    fn default() -> Self {
        Self { prefix: format!("_INBOX.{}.", Uuid::new_v4().simple()), waiting: Mutex::default() }
    }
}

impl Inbox {
    pub fn add_request(&self) -> PendingRequest<'_> {
        let reply_to = format!("{}{}", self.prefix, Uuid::new_v4().simple());
        let (sender, response) = oneshot::channel();
        self.waiting.lock().insert(reply_to.clone(), sender);
        PendingRequest { inbox: self, reply_to, response }
    }

    /// Completes the request with this subject. Late and further responses are discarded.
    pub fn respond(&self, subject: &str, response: Response) {
        if let Some(sender) = self.waiting.lock().remove(subject) {
            let _ = sender.send(response);
        }
    }

    /// Fails all requests, because their connection is gone.
    pub fn fail_all(&self, reason: &str) {
        for (_, sender) in self.waiting.lock().drain() {
            let _ = sender.send(Err(DatabaseError::Connection(reason.to_owned())));
        }
    }
}

impl PendingRequest<'_> {
    pub async fn response(mut self) -> Response {
        (&mut self.response).await.expect("the inbox drops no sender of a pending request unused")
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.inbox.waiting.lock().remove(&self.reply_to);
    }
}

pub fn no_responders() -> DatabaseError {
    DatabaseError::Server("no responders: nothing subscribes to the subject".into())
}
