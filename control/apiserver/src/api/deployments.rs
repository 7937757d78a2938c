//! `PUT /naru/v1/namespaces/NAMESPACE/applications/NAME`: deploys the program in the body, and responds when it serves.
//!
//! It is authorized as `create` on Applications. Each request of the deployment is then authorized by itself.

use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use http::{Method, Response, StatusCode, header};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use naru_access::auth::Attributes;
use naru_application::names::ApplicationName;
use naru_model::{ApiError, validation::names::dns1123_label};
use tokio::sync::oneshot;

use super::{
    body::{self, Body},
    exchange::Exchange,
    form, images,
    responses::json_response,
};
use crate::{
    deployer::{DeployError, Format},
    images::{Upload, UploadLimits},
};

const MAX_BYTES: u64 = 256 << 20;
/// Longer than a release command and new migrations may take together.
const TIME_LIMIT: Duration = Duration::from_mins(25);
const MEDIA_TYPES: &str = "set Content-Type to application/wasm for a .wasm file, text/javascript for a bundle, or \
                           application/x-tar for the file of `naru build`";

/// Handles a request that is not authorized yet.
pub async fn handle(exchange: Exchange<'_>, namespace: &str, name: &str) -> Result<Response<Body>, ApiError> {
    if exchange.parts.method != Method::PUT {
        return Err(ApiError::MethodNotAllowed);
    }
    let (state, user) = (exchange.state, exchange.user.clone());
    let (group, resource) = ("naru.dev", "applications");
    let attributes = Attributes {
        verb: "create",
        group,
        version: "v1alpha1",
        resource,
        namespace,
        ..Attributes::default()
    };
    exchange.seats.take(state, &user, &attributes, (1, exchange.parts.uri.path())).await?;
    exchange.authorize(&user, &attributes).await?;
    // The deployment's own requests need the seats.
    exchange.seats.release();
    let deployer = state.deployer.clone().ok_or(ApiError::NoSuchPath)?;
    let format = check(&exchange, namespace, name)?;

    let slot = deployer.slots.take(namespace).await;
    let job = deployer.job(format, namespace, name).map_err(|error| explain(error.into()))?;
    let mut pieces = body::pieces(exchange.body).fuse();
    let upload = Upload::receive(job.file(), &mut pieces, UploadLimits::NAMESPACED.with_max_bytes(MAX_BYTES));
    let upload = match upload.await {
        Ok(upload) => upload,
        Err(error) => {
            // A client that is still sending would see a broken connection instead of the reason.
            let _ = tokio::time::timeout(body::DRAIN_TIMEOUT, pieces.count()).await;
            return Err(images::explain(error));
        }
    };

    // The task outlives a cancelled request, until its child has exited.
    let (token, (mut sender, receiver)) = (state.authenticator.lend(user), oneshot::channel());
    state.supervisor.spawn_until_shutdown(async move {
        let cancelled = tokio::time::timeout(TIME_LIMIT, sender.closed()).map(drop);
        let outcome = deployer.run(&job, &token, cancelled).await;
        drop((upload, job, token, slot));
        let _ = sender.send(outcome);
    });
    let outcome = receiver.await.map_err(|_| ApiError::Unavailable("the server is shutting down".into()))?;
    Ok(json_response(StatusCode::OK, form::to_bytes(&outcome.map_err(explain)?)))
}

/// Checks all but the body.
fn check(exchange: &Exchange<'_>, namespace: &str, name: &str) -> Result<Format, ApiError> {
    if exchange.parts.uri.query().is_some_and(|query| !query.is_empty()) {
        return Err(ApiError::BadRequest(
            "this call has no parameters: put settings into the Application, or into the file of `naru build`".into(),
        ));
    }
    ApplicationName::new(namespace, name).map_err(|error| {
        ApiError::BadRequest(format!("an application cannot be called {name:?}: {error}"))
    })?;
    if !dns1123_label(namespace).is_empty() {
        return Err(ApiError::BadRequest(format!("{namespace:?} is not the name of a namespace")));
    }
    if exchange.header(header::CONTENT_LENGTH).parse().is_ok_and(|length: u64| length > MAX_BYTES) {
        return Err(ApiError::TooLarge { limit: MAX_BYTES as usize });
    }
    if !matches!(exchange.header(header::CONTENT_ENCODING), "" | "identity") {
        return Err(ApiError::UnsupportedMediaType("send the body without Content-Encoding".into()));
    }
    match exchange.content_type().to_ascii_lowercase().as_str() {
        "application/wasm" => Ok(Format::Wasm),
        "text/javascript" | "application/javascript" => Ok(Format::JavaScript),
        "application/x-tar" => Ok(Format::Build),
        _ => Err(ApiError::UnsupportedMediaType(MEDIA_TYPES.into())),
    }
}

fn explain(error: DeployError) -> ApiError {
    let DeployError::Failed { status, log } = error else { return ApiError::Internal(error.to_string()) };
    let reason = match status {
        403 => "Forbidden",
        409 => "Conflict",
        422 => "Invalid",
        503 => "ServiceUnavailable",
        _ => "InternalError",
    };
    ApiError::Denied(Box::new(Status {
        code: Some(status.into()),
        status: Some("Failure".into()),
        reason: Some(reason.into()),
        message: Some(log),
        ..Status::default()
    }))
}
