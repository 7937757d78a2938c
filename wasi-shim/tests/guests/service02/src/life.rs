//! The routes of `tests/tests/applications/request_life.rs`.

use wasip2::{
    clocks::monotonic_clock::subscribe_duration,
    http::{
        outgoing_handler,
        types::{
            Fields, OutgoingBody, OutgoingRequest, OutgoingResponse, RequestOptions, ResponseOutparam, Scheme,
        },
    },
    io::streams::StreamError,
};

fn begin(out: ResponseOutparam, status: u16) -> OutgoingBody {
    let response = OutgoingResponse::new(Fields::new());
    response.set_status_code(status).unwrap();
    let body = response.body().unwrap();
    ResponseOutparam::set(out, Ok(response));
    body
}

/// Passes on the response to `/ROUTE/AUTHORITY/PATH`. The timeout is in nanoseconds.
pub fn forward(out: ResponseOutparam, path: &str, timeout: Option<u64>) {
    let mut parts = path.splitn(4, '/').skip(2);
    let (request, options) = (OutgoingRequest::new(Fields::new()), RequestOptions::new());
    request.set_scheme(Some(&Scheme::Http)).unwrap();
    request.set_authority(parts.next()).unwrap();
    request.set_path_with_query(Some(&format!("/{}", parts.next().unwrap_or_default()))).unwrap();
    options.set_first_byte_timeout(timeout).unwrap();
    options.set_between_bytes_timeout(timeout).unwrap();
    let pending = outgoing_handler::handle(request, Some(options)).unwrap();
    pending.subscribe().block();
    let response = match pending.get().unwrap().unwrap() {
        Ok(response) => response,
        Err(error) => return ResponseOutparam::set(out, Err(error)),
    };
    let (incoming, body) = (response.consume().unwrap(), begin(out, response.status()));
    let (input, output) = (incoming.stream().unwrap(), body.write().unwrap());
    loop {
        match input.blocking_read(4096) {
            Err(StreamError::Closed) => break,
            // Like many programs, it traps on any error.
            chunk => output.blocking_write_and_flush(&chunk.unwrap()).unwrap(),
        }
    }
    drop(output);
    OutgoingBody::finish(body, None).unwrap();
}

pub fn quiet(out: ResponseOutparam, path: &str) {
    let body = begin(out, 200);
    let stream = body.write().unwrap();
    stream.blocking_write_and_flush(b"open").unwrap();
    while stream.check_write().is_ok() {
        subscribe_duration(200_000_000).block();
    }
    println!("left {path}");
}
