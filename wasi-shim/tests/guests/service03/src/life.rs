//! The routes of `tests/tests/applications/request_life.rs`.

use wasip3::{
    http::{
        client,
        types::{ErrorCode, Fields, Request, RequestOptions, Response, Scheme},
    },
    wit_bindgen, wit_future, wit_stream,
};

/// Passes on the response to `/ROUTE/AUTHORITY/PATH`. The timeout is in nanoseconds.
pub async fn forward(path: &str, timeout: Option<u64>) -> Result<Response, ErrorCode> {
    let mut parts = path.splitn(4, '/').skip(2);
    let options = RequestOptions::new();
    options.set_first_byte_timeout(timeout).unwrap();
    options.set_between_bytes_timeout(timeout).unwrap();
    let (_, trailers) = wit_future::new(|| Ok(None));
    let (request, _sent) = Request::new(Fields::new(), None, trailers, Some(options));
    request.set_scheme(Some(&Scheme::Http)).unwrap();
    request.set_authority(parts.next()).unwrap();
    request.set_path_with_query(Some(&format!("/{}", parts.next().unwrap_or_default()))).unwrap();
    client::send(request).await
}

pub fn quiet(path: String) -> Response {
    let (mut body, contents) = wit_stream::new();
    let (_, trailers) = wit_future::new(|| Ok(None));
    let (response, sent) = Response::new(Fields::new(), Some(contents), trailers);
    wit_bindgen::spawn_local(async move {
        body.write_all(b"open".to_vec()).await;
        if sent.await.is_err() {
            println!("left {path}");
        }
    });
    response
}

/// Keeps the body's writer outside of any task, as a list of listeners does.
pub fn parked() -> Response {
    let (body, contents) = wit_stream::new::<u8>();
    let (end, trailers) = wit_future::new(|| Ok(None));
    std::mem::forget((body, end));
    Response::new(Fields::new(), Some(contents), trailers).0
}
