//! `fermyon:spin/inbound-http`. It has no streams, so both bodies count as the container's memory.
//!
//! Specification: <https://github.com/spinframework/spin/tree/main/wit>

use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use naru_wasm_engine::{HeldMemory, HttpBody, Lease, ModuleKind};
use wasmtime::component::{ComponentType, Lift, Lower};
use wasmtime_wasi_http::WasiBody;

use super::{
    exchange::full,
    failure::{RequestError, RequestReport},
};

/// The largest request body, in bytes.
const MAX_BODY: usize = 64 << 20;
/// The memory that is reserved for a request body, as a multiple of its size: the host's buffer and the guest's copies.
/// Without the reservation, any client could make the guest exceed its limit, which terminates the container.
const BODY_COPIES: u64 = 4;

#[derive(ComponentType, Lower)]
#[component(record)]
struct GuestRequest {
    method: GuestMethod,
    uri: String,
    headers: Vec<(String, String)>,
    params: Vec<(String, String)>,
    body: Option<Vec<u8>>,
}

#[derive(ComponentType, Lift)]
#[component(record)]
struct GuestResponse {
    status: u16,
    headers: Option<Vec<(String, String)>>,
    body: Option<Vec<u8>>,
}

#[derive(Clone, Copy, ComponentType, Lower)]
#[component(enum)]
#[repr(u8)]
enum GuestMethod {
    #[component(name = "get")]
    Get,
    #[component(name = "post")]
    Post,
    #[component(name = "put")]
    Put,
    #[component(name = "delete")]
    Delete,
    #[component(name = "patch")]
    Patch,
    #[component(name = "head")]
    Head,
    #[component(name = "options")]
    Options,
}

/// A response body that counts until the client has received it.
struct HeldBytes {
    bytes: Vec<u8>,
    _held: HeldMemory,
}

impl AsRef<[u8]> for HeldBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

pub async fn call(
    lease: &mut Lease,
    request: Request<HttpBody>,
    report: &RequestReport,
) -> wasmtime::Result<Response<WasiBody>> {
    let refuse = |status, text| Ok(report.fail(&RequestError::Refused(status, text)));
    let (head, mut body) = request.into_parts();
    let method = match head.method {
        Method::GET => GuestMethod::Get,
        Method::POST => GuestMethod::Post,
        Method::PUT => GuestMethod::Put,
        Method::DELETE => GuestMethod::Delete,
        Method::PATCH => GuestMethod::Patch,
        Method::HEAD => GuestMethod::Head,
        Method::OPTIONS => GuestMethod::Options,
        _ => return refuse(StatusCode::METHOD_NOT_ALLOWED, "the component's interface lacks this method"),
    };
    let memory = lease.store.data().environment().memory.clone();
    let (mut bytes, mut held) = (Vec::new(), None);
    while let Some(frame) = body.frame().await {
        bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
        drop(held);
        held = memory.hold(bytes.len() as u64 * BODY_COPIES);
        if held.is_none() || bytes.len() > MAX_BODY {
            return refuse(
                StatusCode::PAYLOAD_TOO_LARGE,
                "the request's body is too large for the component",
            );
        }
    }
    drop(held);
    let headers = head
        .headers
        .iter()
        .map(|(name, value)| (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into_owned()))
        .collect();
    let uri = head.uri.path_and_query().map_or("/", |path| path.as_str()).to_owned();
    let request = GuestRequest { method, uri, headers, params: Vec::new(), body: Some(bytes) };
    let (response,): (GuestResponse,) = lease.call(ModuleKind::SpinHttp, (request,)).await?;

    let (headers, bytes) = (response.headers.unwrap_or_default(), response.body.unwrap_or_default());
    let size = bytes.len() + headers.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
    let Some(held) = memory.hold(size as u64) else {
        wasmtime::bail!("the response of {size} bytes exceeds the container's memory limit");
    };
    let head = headers
        .into_iter()
        .fold(Response::builder().status(response.status), |head, (name, value)| head.header(name, value));
    Ok(head.body(full(bytes::Bytes::from_owner(HeldBytes { bytes, _held: held })))?)
}
