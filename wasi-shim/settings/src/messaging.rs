//! The backend of `wasmcloud:messaging`.

use serde::{Deserialize, Serialize};

use crate::Secret;

/// The secret, or other environment variable, with the URL of a container's NATS server.
pub const NATS_URL: &str = "NATS_URL";

/// The broker that carries the messages of `wasmcloud:messaging`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum MessagingBackend {
    /// The memory of the worker. Only containers of the same namespace and pod exchange messages.
    Pod { uid: String },
    /// A NATS server. The replicas of one `application` of a namespace share the messages of their subscriptions.
    Nats { url: Secret, application: String },
}

impl Default for MessagingBackend {
    fn default() -> Self {
        Self::Pod { uid: String::new() }
    }
}
