//! The smallest wasi:http 0.2 service: greets, and says which pod it is.

use std::error::Error;

use wasip2::http::types::{Fields, IncomingRequest, OutgoingBody, OutgoingResponse, ResponseOutparam};

struct Hello;

wasip2::http::proxy::export!(Hello);

impl wasip2::exports::http::incoming_handler::Guest for Hello {
    fn handle(request: IncomingRequest, response_out: ResponseOutparam) {
        let path = request.path_with_query().unwrap_or_default();
        let (status, text) = match path.split('?').next().unwrap_or_default() {
            "/healthz" => (200, "ok\n".to_owned()),
            "/" => (200, greeting()),
            other => (404, format!("nothing at {other}\n")),
        };
        // Usually the client has disconnected.
        if let Err(error) = respond(response_out, status, text.as_bytes()) {
            eprintln!("the response to {path} was cut short: {error}");
        }
    }
}

fn greeting() -> String {
    let env = |name: &str| std::env::var(name).ok();
    let greeting = env("GREETING").unwrap_or_else(|| "Hello from WebAssembly".into());
    match env("POD_NAME") {
        Some(pod) => format!("{greeting}, served by {pod}\n"),
        None => format!("{greeting}\n"),
    }
}

fn respond(response_out: ResponseOutparam, status: u16, text: &[u8]) -> Result<(), Box<dyn Error>> {
    let headers = Fields::new();
    headers.set("content-type", &[b"text/plain; charset=utf-8".to_vec()]).expect("the header is valid");
    let response = OutgoingResponse::new(headers);
    response.set_status_code(status).expect("the status is valid");
    let body = response.body().expect("the body is taken once");
    ResponseOutparam::set(response_out, Ok(response));
    let stream = body.write().expect("the stream is taken once");
    // One write accepts at most 4096 bytes.
    for part in text.chunks(4096) {
        stream.blocking_write_and_flush(part)?;
    }
    // The stream must be dropped to finish the body.
    drop(stream);
    Ok(OutgoingBody::finish(body, None)?)
}
