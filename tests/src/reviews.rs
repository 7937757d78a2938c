//! Admission webhooks for tests: a server that responds to reviews, and its configurations.

use std::sync::Arc;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::https::HttpsServer;

/// An HTTPS server that responds to reviews and records them.
pub struct ReviewServer {
    pub https: HttpsServer,
    /// The received reviews with their paths.
    received: ReceivedReviews,
}

type ReceivedReviews = Arc<Mutex<Vec<(String, Value)>>>;

impl ReviewServer {
    /// Starts a server on `localhost`. `handler` gets the path and the request, and returns a response without
    /// its uid.
    pub async fn start(handler: impl Fn(&str, &Value) -> Value + Send + Sync + 'static) -> Self {
        Self::start_as("localhost", handler).await
    }

    /// Starts a server with a certificate for another name.
    pub async fn start_as(
        name: &str,
        handler: impl Fn(&str, &Value) -> Value + Send + Sync + 'static,
    ) -> Self {
        let received = ReceivedReviews::default();
        let (handler, memory) = (Arc::new(handler), received.clone());
        let https = HttpsServer::start(name, None, move |request| {
            let (handler, memory) = (handler.clone(), memory.clone());
            async move { review(request, &*handler, &memory).await }
        });
        Self { https: https.await, received }
    }

    /// A `clientConfig` that refers to this server by URL.
    pub fn client(&self, path: &str) -> Value {
        let url = format!("https://localhost:{}{path}", self.https.port);
        json!({ "url": url, "caBundle": self.https.bundle() })
    }

    /// The requests to `path` since the last call. Query strings are ignored.
    pub fn take(&self, path: &str) -> Vec<Value> {
        let mut received = self.received.lock();
        let (these, others) = received.drain(..).partition(|(received_path, _)| received_path == path);
        *received = others;
        let these: Vec<(String, Value)> = these;
        these.into_iter().map(|(_, mut review)| review["request"].take()).collect()
    }

    /// All reviews since the last call.
    pub fn reviews(&self) -> Vec<Value> {
        self.received.lock().drain(..).map(|(_, review)| review).collect()
    }
}

async fn review(
    request: Request<Incoming>,
    handler: &(dyn Fn(&str, &Value) -> Value + Send + Sync),
    memory: &Mutex<Vec<(String, Value)>>,
) -> Response<Full<Bytes>> {
    let path = request.uri().path().to_owned();
    let body = request.into_body().collect().await.expect("a body").to_bytes();
    let review: Value = serde_json::from_slice(&body).expect("a review");
    memory.lock().push((path.clone(), review.clone()));
    if path.ends_with("/never") {
        std::future::pending::<()>().await;
    }
    let mut response = handler(&path, &review["request"]);
    response["uid"] = review["request"]["uid"].clone();
    let reply =
        json!({ "apiVersion": review["apiVersion"], "kind": "AdmissionReview", "response": response });
    Response::new(Bytes::from(reply.to_string()).into())
}

pub fn allow() -> Value {
    json!({ "allowed": true })
}

pub fn patch(operations: &Value) -> Value {
    json!({ "allowed": true, "patchType": "JSONPatch", "patch": BASE64.encode(operations.to_string()) })
}

/// A webhook configuration with one webhook, `NAME.example.com`. `fields` are merged into that webhook.
pub fn configuration(kind: &str, name: &str, client: &Value, rule: Value, fields: Value) -> String {
    let mut hook = json!({
        "name": format!("{name}.example.com"),
        "clientConfig": client,
        "rules": [rule],
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
    });
    for (field, value) in fields.as_object().expect("fields") {
        hook[field] = value.clone();
    }
    json!({
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": format!("{kind}WebhookConfiguration"),
        "metadata": { "name": name },
        "webhooks": [hook],
    })
    .to_string()
}

pub fn rule(groups: &[&str], versions: &[&str], resources: &[&str], operations: &[&str]) -> Value {
    json!({ "apiGroups": groups, "apiVersions": versions, "resources": resources, "operations": operations })
}
