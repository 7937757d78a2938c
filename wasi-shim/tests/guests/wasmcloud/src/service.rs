//! Serves scripts with the commands of the crate's `execute`. The guest `messenger` has this module, too.

use std::{
    pin::pin,
    task::{Context, Poll, Waker},
};

use script::Script;
use wasi::{
    http::types::{Fields, IncomingRequest, OutgoingBody, OutgoingResponse, ResponseOutparam},
    io::streams::{InputStream, OutputStream, StreamError},
};

struct Service;

wasi::http::proxy::export!(Service);

impl wasi::exports::http::incoming_handler::Guest for Service {
    fn handle(request: IncomingRequest, out: ResponseOutparam) {
        let (path, headers) = (request.path_with_query().unwrap_or_default(), request.headers().entries());
        let body = read(request.consume().unwrap().stream().unwrap()).unwrap();
        let text = run(Script { path, headers, body });
        let response = OutgoingResponse::new(Fields::new());
        let body = response.body().unwrap();
        ResponseOutparam::set(out, Ok(response));
        write(body.write().unwrap(), &text).unwrap();
        OutgoingBody::finish(body, None).unwrap();
    }
}

pub fn run(script: Script) -> String {
    let run = pin!(script.run(async |command| crate::execute(command)));
    let Poll::Ready(text) = run.poll(&mut Context::from_waker(Waker::noop())) else {
        unreachable!("all commands block")
    };
    text
}

pub fn read(stream: InputStream) -> Result<Vec<u8>, StreamError> {
    let mut bytes = Vec::new();
    loop {
        match stream.blocking_read(1 << 16) {
            Err(StreamError::Closed) => return Ok(bytes),
            chunk => bytes.extend(chunk?),
        }
    }
}

pub fn write(stream: OutputStream, text: &str) -> Result<(), StreamError> {
    text.as_bytes().chunks(4096).try_for_each(|chunk| stream.blocking_write_and_flush(chunk))
}
