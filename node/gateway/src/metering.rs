//! Counts the bytes of a response for the tenant of its route, as the visitor's connection takes them.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::{HeaderMap, Response};
use http_body::{Frame, SizeHint};
use naru_telemetry::TenantMeter;

use super::{Body, BoxError};

struct MeteredBody {
    body: Body,
    meter: Arc<TenantMeter>,
}

/// Headers and trailers count, too, or a tenant could send its data in them for free.
pub fn metered(response: Response<Body>, meter: &Arc<TenantMeter>) -> Response<Body> {
    meter.add_bytes_sent(header_bytes(response.headers()));
    response.map(|body| Body::new(MeteredBody { body, meter: Arc::clone(meter) }))
}

fn header_bytes(headers: &HeaderMap) -> usize {
    headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum()
}

impl http_body::Body for MeteredBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        if let Poll::Ready(Some(Ok(frame))) = &polled {
            let bytes = frame.data_ref().map_or(0, Bytes::len) + frame.trailers_ref().map_or(0, header_bytes);
            self.meter.add_bytes_sent(bytes);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
