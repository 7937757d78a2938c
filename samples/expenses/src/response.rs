//! Builds HTTP responses.

use bytes::Bytes;
use spin_sdk::http::{FullBody, HeaderValue, StatusCode};

pub type Response = spin_sdk::http::Response<FullBody<Bytes>>;

pub fn response(status: StatusCode, content_type: &'static str, body: Vec<u8>) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert("content-type", HeaderValue::from_static(content_type));
    // A browser must never take an uploaded file for a page or a script.
    headers.insert("x-content-type-options", HeaderValue::from_static("nosniff"));
    response
}

pub fn text(status: StatusCode, message: &str) -> Response {
    response(status, "text/plain; charset=utf-8", message.into())
}

pub fn no_content() -> Response {
    text(StatusCode::NO_CONTENT, "")
}
