//! A WebSocket server that echoes each message, as a WASI 0.3 service.
//!
//! After status 101, the request's body has the client's messages, and the response's body takes ours. Each is one frame of
//! RFC 6455, without a mask. Naru handles the handshake, fragments and pings, and limits the size of a message.

use wasip3::{
    http::types::{ErrorCode, Fields, Request, Response},
    wit_bindgen::{self, StreamReader, StreamResult, StreamWriter},
    wit_future, wit_stream,
};

// The first byte of each kind of frame.
const TEXT: u8 = 0x81;
const BINARY: u8 = 0x82;
const CLOSE: u8 = 0x88;

const NORMAL_CLOSURE: u16 = 1000;

struct Echo;

wasip3::http::service::export!(Echo);

impl wasip3::exports::http::handler::Guest for Echo {
    async fn handle(request: Request) -> Result<Response, ErrorCode> {
        // Naru adds this header to a valid handshake. A client cannot send it.
        if !request.get_headers().has("naru-upgrade") {
            return Ok(response(426, None));
        }
        let (_, outcome) = wit_future::new(|| Ok(()));
        let (mut incoming, _trailers) = Request::consume_body(request, outcome);
        let (mut outgoing, body) = wit_stream::new();
        wit_bindgen::spawn_local(async move {
            while let Some((kind @ (TEXT | BINARY), payload)) = receive(&mut incoming).await {
                send(&mut outgoing, kind, &payload).await;
            }
            send(&mut outgoing, CLOSE, &NORMAL_CLOSURE.to_be_bytes()).await;
        });
        Ok(response(101, Some(body)))
    }
}

fn response(status: u16, body: Option<StreamReader<u8>>) -> Response {
    let (_, trailers) = wit_future::new(|| Ok(None));
    let (response, _sent) = Response::new(Fields::new(), body, trailers);
    response.set_status_code(status).expect("the status is valid");
    response
}

/// The kind and the payload of the next frame. The last is a [`CLOSE`], even if the client has vanished.
async fn receive(stream: &mut StreamReader<u8>) -> Option<(u8, Vec<u8>)> {
    let header = read_exact(stream, 2).await?;
    let digits = match header[1] {
        126 => read_exact(stream, 2).await?,
        127 => read_exact(stream, 8).await?,
        length => vec![length],
    };
    let length = digits.into_iter().fold(0, |length, digit| (length << 8) | usize::from(digit));
    Some((header[0], read_exact(stream, length).await?))
}

async fn read_exact(stream: &mut StreamReader<u8>, count: usize) -> Option<Vec<u8>> {
    let (mut result, mut bytes) = (StreamResult::Complete(0), Vec::with_capacity(count));
    while bytes.len() < count && result != StreamResult::Dropped {
        (result, bytes) = stream.read(bytes).await;
    }
    (bytes.len() == count).then_some(bytes)
}

/// If the socket is closed, this does nothing, and [`receive`] reports it.
async fn send(stream: &mut StreamWriter<u8>, kind: u8, payload: &[u8]) {
    let length = (payload.len() as u64).to_be_bytes();
    let frame = match payload.len() {
        0..126 => [&[kind], &length[7..], payload].concat(),
        126..0x1_0000 => [&[kind, 126], &length[6..], payload].concat(),
        _ => [&[kind, 127], &length[..], payload].concat(),
    };
    stream.write_all(frame).await;
}
