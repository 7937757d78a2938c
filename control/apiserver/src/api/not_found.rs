//! Responses for unknown paths: a `Status` below the API's own groups, and a line of text elsewhere, as in Kubernetes.

use http::{HeaderValue, Response, StatusCode, header};
use naru_model::ApiError;

use super::{
    body::Body,
    responses::{failure, text_response},
    state::ServerState,
};

/// The 404 for `path`.
pub fn handle(state: &ServerState, path: &str) -> Response<Body> {
    if is_of_the_api(state, path) {
        return failure(&ApiError::NoSuchPath);
    }
    let text = "404 page not found\n".to_owned();
    let mut response = text_response(StatusCode::NOT_FOUND, "text/plain; charset=utf-8", text);
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Whether the path is below `/api`, `/version` or a built-in group.
fn is_of_the_api(state: &ServerState, path: &str) -> bool {
    let mut segments = path.trim_start_matches('/').split('/');
    match (segments.next(), segments.next()) {
        (Some("api" | "version"), _) => true,
        (Some("apis"), Some(group)) => {
            let kinds = state.registry.kinds();
            kinds.all().iter().any(|served| served.info.group == group && !served.kind.is_custom())
        }
        _ => false,
    }
}
