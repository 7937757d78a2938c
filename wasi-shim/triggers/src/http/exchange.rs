//! Converts requests and responses between the host and wasmtime.

use bytes::Bytes;
use http::{HeaderValue, Request, Response, header, uri::Authority};
use http_body_util::{BodyExt as _, Full, combinators::UnsyncBoxBody};
use naru_wasm_engine::Guest;
use wasmtime_wasi_http::{Error, RequestOptions, WasiBody, WasiHttpCtx, WasiHttpCtxView, WasiHttpHooks};

/// The authority of a request. HTTP/1.1 has it in a header that guests cannot see.
pub fn authority<B>(request: &Request<B>) -> Option<Authority> {
    let from_header = || Authority::try_from(request.headers().get(header::HOST)?.as_bytes()).ok();
    request.uri().authority().cloned().or_else(from_header)
}

/// Whether a request has a valid authority. Guests join it with the path to a URL, so with a slash in it, or without one,
/// they would see another path than the host does.
pub fn has_authority<B>(request: &Request<B>) -> bool {
    let is_plain = |host: &HeaderValue| {
        let mut parts = host.as_bytes().splitn(2, |byte| *byte == b':');
        let is_name =
            |name: &[u8]| name.iter().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(byte));
        parts.next().is_some_and(|name| !name.is_empty() && is_name(name)) && parts.all(is_name)
    };
    // Parsing the header would allocate.
    request.uri().authority().is_some()
        || request.headers().get(header::HOST).is_some_and(is_plain)
        || authority(request).is_some()
}

pub fn full<E: 'static>(bytes: impl Into<Bytes>) -> UnsyncBoxBody<Bytes, E> {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// The state that wasmtime needs to convert incoming requests.
pub fn view(guest: &mut Guest) -> WasiHttpCtxView<'_> {
    let ((context, hooks), table) = guest.trigger_state::<(WasiHttpCtx, IncomingOnly)>();
    WasiHttpCtxView { hooks, table, ctx: context }
}

/// wasmtime's default hooks. Guests send requests through the hooks of a capability.
#[derive(Default)]
struct IncomingOnly;

type Completion = Box<dyn Future<Output = Result<(), Error>> + Send>;

impl WasiHttpHooks for IncomingOnly {
    fn send_request(
        &mut self,
        _: Request<WasiBody>,
        _: Option<RequestOptions>,
        _: Completion,
    ) -> Box<dyn Future<Output = Result<(Response<WasiBody>, Completion), Error>> + Send> {
        Box::new(async { Err(Error::HttpRequestDenied) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_cannot_carry_a_path() {
        let is_valid = |host: &str| has_authority(&Request::get("/").header("host", host).body(()).unwrap());
        for host in ["shop", "shop.example.com:8080", "a_b", "[::1]:80"] {
            assert!(is_valid(host), "{host}");
        }
        for host in ["", "shop/.naru/queues/mail?", "shop\\.naru", "shop:80/.naru#", "a b"] {
            assert!(!is_valid(host), "{host}");
        }
    }
}
