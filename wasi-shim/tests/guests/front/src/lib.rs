//! A WASI 0.2 service that calls a back end for each request, and responds with `NAME received: BODY`, or with 502.
//!
//! `BACK_URL` is the back end's URL without the scheme, such as `back:8080/slow`. `FRONT_NAME` is the name.

use std::{error::Error, io::Read as _};

use wasip2::http::{
    outgoing_handler,
    types::{
        Fields, IncomingRequest, OutgoingBody, OutgoingRequest, OutgoingResponse, ResponseOutparam, Scheme,
    },
};

struct Front;

wasip2::http::proxy::export!(Front);

impl wasip2::exports::http::incoming_handler::Guest for Front {
    fn handle(_request: IncomingRequest, response_out: ResponseOutparam) {
        let name = std::env::var("FRONT_NAME").unwrap_or_else(|_| "front".into());
        let back = std::env::var("BACK_URL").unwrap_or_else(|_| "back".into());
        let (status, text) = match get(&back) {
            Ok(body) => (200, format!("{name} received: {body}\n")),
            Err(why) => (502, format!("{name}: {back} does not respond: {why}\n")),
        };
        // Usually the client has disconnected.
        if let Err(error) = respond(response_out, status, text.as_bytes()) {
            eprintln!("the response was cut short: {error}");
        }
    }
}

/// The back end's response, or why there is none.
fn get(back: &str) -> Result<String, String> {
    let (authority, path) = back.split_once('/').unwrap_or((back, ""));
    let request = OutgoingRequest::new(Fields::new());
    request.set_scheme(Some(&Scheme::Http)).map_err(|()| "bad scheme")?;
    request.set_authority(Some(authority)).map_err(|()| "bad authority")?;
    request.set_path_with_query(Some(&format!("/{path}"))).map_err(|()| "bad path")?;
    let pending = outgoing_handler::handle(request, None).map_err(|code| code.to_string())?;
    pending.subscribe().block();
    let response = pending
        .get()
        .ok_or("no response")?
        .map_err(|()| "response taken twice")?
        .map_err(|code| code.to_string())?;
    if response.status() != 200 {
        return Err(format!("status {}", response.status()));
    }
    let body = response.consume().map_err(|()| "no body")?;
    let mut stream = body.stream().map_err(|()| "no stream")?;
    let mut text = String::new();
    stream.read_to_string(&mut text).map_err(|error| format!("its response broke off: {error}"))?;
    Ok(text)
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
