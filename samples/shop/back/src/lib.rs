//! The shop's back end: responds with its stock as JSON.

use std::error::Error;

use wasip2::http::types::{Fields, IncomingRequest, OutgoingBody, OutgoingResponse, ResponseOutparam};

struct Back;

wasip2::http::proxy::export!(Back);

const STOCK: &[u8] = br#"[{"item":"oar","count":12},{"item":"rope","count":40},{"item":"lantern","count":7}]"#;

impl wasip2::exports::http::incoming_handler::Guest for Back {
    fn handle(_request: IncomingRequest, response_out: ResponseOutparam) {
        // Usually the client has disconnected.
        if let Err(error) = respond(response_out, STOCK) {
            eprintln!("the response was cut short: {error}");
        }
    }
}

fn respond(response_out: ResponseOutparam, json: &[u8]) -> Result<(), Box<dyn Error>> {
    let headers = Fields::new();
    headers.set("content-type", &[b"application/json".to_vec()]).expect("the header is valid");
    let response = OutgoingResponse::new(headers);
    let body = response.body().expect("the body is taken once");
    ResponseOutparam::set(response_out, Ok(response));
    let stream = body.write().expect("the stream is taken once");
    // One write accepts at most 4096 bytes.
    for part in json.chunks(4096) {
        stream.blocking_write_and_flush(part)?;
    }
    // The stream must be dropped to finish the body.
    drop(stream);
    Ok(OutgoingBody::finish(body, None)?)
}
