//! The same greeting as a WASI 0.3 service, whose handler is async and streams its body.

use wasip3::{
    http::types::{ErrorCode, Fields, Request, Response},
    wit_bindgen, wit_future, wit_stream,
};

struct Hello;

wasip3::http::service::export!(Hello);

impl wasip3::exports::http::handler::Guest for Hello {
    async fn handle(_request: Request) -> Result<Response, ErrorCode> {
        let (mut body, body_reader) = wit_stream::new();
        let (trailers, trailers_reader) = wit_future::new(|| Ok(None));
        let (response, _sent) = Response::new(Fields::new(), Some(body_reader), trailers_reader);
        drop(trailers);
        wit_bindgen::spawn_local(async move {
            let left_over = body.write_all(b"Hello from WASI 0.3\n".to_vec()).await;
            // Usually the client has disconnected.
            if !left_over.is_empty() {
                eprintln!("the response was cut short: {} bytes were not taken", left_over.len());
            }
        });
        Ok(response)
    }
}
