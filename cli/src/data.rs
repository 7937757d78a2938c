//! The data store of a namespace, through the API server.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::StatusCode;
use hyper_util::client::legacy;
use kube::client::Body;
use naru_data_client::{
    API_GROUP, DataService, Error, Request, Response, call_with_repetition, queues::QueueOperation, wire,
};
use naru_error_chain::find_cause;

use crate::{args::TargetArgs, cluster};

/// The time in which a request is repeated. It covers leaving a frozen member, and an election.
const CALL_TIMEOUT: Duration = Duration::from_secs(8);
/// The timeout of one attempt, which may carry 2 MiB over a slow link.
const ATTEMPT_TIMEOUT: Duration = Duration::from_mins(1);

pub struct Connected {
    pub client: kube::Client,
    pub namespace: String,
    pub service: Arc<dyn DataService>,
}

/// The data of one namespace, with the rights of the client's user.
pub struct ApiService {
    client: kube::Client,
    /// The path of the namespace.
    path: String,
}

impl TargetArgs {
    /// Never turns to another cluster because the intended one is down: these commands can delete data.
    pub async fn connect(&self) -> anyhow::Result<Connected> {
        let cluster = cluster::running(self.cluster.kubeconfig.as_deref()).await?.without_retries()?;
        let namespace = crate::environment::namespace(&cluster, &self.cluster).await?;
        let service = Arc::new(ApiService::new(cluster.client.clone(), &namespace));
        Ok(Connected { client: cluster.client, namespace, service })
    }
}

impl ApiService {
    pub fn new(client: kube::Client, namespace: &str) -> Self {
        Self { client, path: format!("/apis/{API_GROUP}/v1/namespaces/{namespace}") }
    }

    async fn attempt(&self, request: &Request) -> Result<Response, Error> {
        // Checked names need no escaping.
        let (method, path) = match request {
            Request::Ping => return Ok(Response::Done),
            Request::ListDatabases(None) => ("GET", "databases?encoding=postcard".to_owned()),
            Request::ListDatabases(Some(owner)) => {
                ("GET", format!("databases?encoding=postcard&owner={owner}"))
            }
            Request::ListQueues => ("GET", "queues?encoding=postcard".to_owned()),
            Request::Database(name, _) => ("POST", format!("databases/{}/requests", name.owner)),
            Request::Blob(store, _) => ("POST", format!("blobs/{store}/requests")),
            Request::Queue(queue, QueueOperation::Send { .. }) => {
                ("POST", format!("queues/{queue}/messages?encoding=postcard"))
            }
            Request::Queue(queue, _) => ("POST", format!("queues/{queue}/requests")),
        };
        let body = if method == "POST" { Body::from(wire::encode_request(request)) } else { Body::empty() };
        let sent = http::Request::builder().method(method).uri(format!("{}/{path}", self.path)).body(body);
        let sent = sent
            .map_err(|error| Error::Invalid(format!("cannot make a request for {}: {error}", self.path)))?;
        match tokio::time::timeout(ATTEMPT_TIMEOUT, self.exchange(sent)).await {
            Ok(Ok((status, body))) => interpret(status, &body),
            Ok(Err(error)) if is_unsent(&error) => {
                Err(Error::Unavailable(format!("{:#}", anyhow::Error::from(error))))
            }
            Ok(Err(_)) | Err(_) => Err(Error::OutcomeUnknown),
        }
    }

    async fn exchange(&self, request: http::Request<Body>) -> Result<(StatusCode, Bytes), kube::Error> {
        let (head, body) = self.client.send(request).await?.into_parts();
        Ok((head.status, body.collect_bytes().await?))
    }
}

impl DataService for ApiService {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(async move { call_with_repetition(&request, CALL_TIMEOUT, || self.attempt(&request)).await })
    }
}

/// The store's own errors come with the status 200. All others are from before it, or from a deadline or a proxy.
fn interpret(status: StatusCode, body: &[u8]) -> Result<Response, Error> {
    if status == StatusCode::OK {
        return wire::decode_reply(body).unwrap_or(Err(Error::OutcomeUnknown));
    }
    let failure: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    let message = failure["message"].as_str().map_or_else(|| status.to_string(), str::to_owned);
    Err(match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Error::Unauthorized(message),
        StatusCode::TOO_MANY_REQUESTS => Error::Unavailable(message),
        status if status.is_client_error() => Error::Invalid(message),
        _ => Error::OutcomeUnknown,
    })
}

/// Whether the request has certainly not reached a server.
fn is_unsent(error: &kube::Error) -> bool {
    find_cause::<legacy::Error>(error).is_some_and(legacy::Error::is_connect)
        || matches!(error, kube::Error::Auth(_))
}
