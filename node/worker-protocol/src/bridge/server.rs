//! The end of a bridge that serves requests.

use std::sync::Arc;

use futures::{FutureExt as _, future::BoxFuture};
use http::{Request, Response};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use naru_wasi_shim::{HttpBody, NetworkError};
use serde::de::DeserializeOwned;
use tokio::{
    net::UnixStream,
    sync::{OwnedSemaphorePermit, Semaphore},
};

use super::{
    channel::{Accepted, Channel, Kind, MAX_HEAD, Sender},
    head,
};

type Handling = BoxFuture<'static, Result<Response<HttpBody>, NetworkError>>;

/// Serves up to `max_requests` at a time, each in a task of the current async runtime, until the other end is closed. A
/// request's future is dropped if its caller gives up, or if this one is dropped.
pub async fn serve<S, F>(
    socket: UnixStream,
    max_requests: usize,
    handle: impl Fn(S, Request<HttpBody>) -> F + Send + Sync,
) where
    S: DeserializeOwned,
    F: Future<Output = Result<Response<HttpBody>, NetworkError>> + Send + 'static,
{
    // A client could cancel requests and send new ones faster than their tasks end.
    let tasks = Arc::new(Semaphore::new(max_requests));
    let (handle, tasks) = (&handle, &tasks);
    let accept = move |Accepted { head, body, response }| async move {
        let permit = tasks.clone().acquire_owned().await.expect("it is never closed");
        let handling = match head::decode_request(&head) {
            Ok(((sender, request), length)) => {
                let body = body.map_or_else(HttpBody::default, |mut body| {
                    body.length = length;
                    body.boxed_unsync()
                });
                handle(sender, request.map(|()| body)).boxed()
            }
            Err(error) => async { Err(error) }.boxed(),
        };
        spawn_response(handling, response, permit);
    };
    Channel::of_server(max_requests).run(socket, accept).await;
}

fn spawn_response(handling: Handling, mut sender: Sender, permit: OwnedSemaphorePermit) {
    tokio::spawn(async move {
        respond(handling, &mut sender).await;
        drop((sender, permit));
    });
}

/// `None` if the response is not sent completely.
async fn respond(handling: Handling, sender: &mut Sender) -> Option<()> {
    let result = tokio::select! {
        biased;
        result = handling => result,
        () = sender.stopped() => return None,
    };
    let (head, body) = match result.map(|response| (head::encode_response(&response), response.into_body())) {
        Ok((head, body)) => (head, Some(body).filter(|body| !body.is_end_stream())),
        Err(error) => (head::encode_error(error), None),
    };
    if head.len() > MAX_HEAD {
        let error = NetworkError::Other("the response's headers are too large".into());
        return sender.send(Kind::LastHead, &head::encode_error(error)).await;
    }
    let Some(body) = body else { return sender.send(Kind::LastHead, &head).await };
    sender.send(Kind::Head, &head).await?;
    drop(head);
    sender.send_body(body).await
}
