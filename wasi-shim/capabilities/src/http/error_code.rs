//! The `error-code` of wasi:http for each failure of a request.

use naru_wasm_engine::NetworkError;
use wasmtime_wasi_http::Error;

pub fn to_guest(error: &NetworkError) -> Error {
    match error {
        NetworkError::NoSuchName(name) => {
            Error::DnsError { rcode: Some(format!("no such name: {name}")), info_code: None }
        }
        NetworkError::NotAllowed(_) => Error::HttpRequestDenied,
        NetworkError::Denied(_) => Error::DestinationIpProhibited,
        NetworkError::Refused(_) => Error::ConnectionRefused,
        NetworkError::TimedOut(_) => Error::ConnectionTimeout,
        NetworkError::Certificate(_) => Error::TlsCertificateError,
        NetworkError::Tls(_) => Error::TlsProtocolError,
        NetworkError::Loop(_) => Error::LoopDetected,
        NetworkError::LimitReached(_) | NetworkError::TooManyRequests { .. } => Error::ConnectionLimitReached,
        NetworkError::Other(text) => Error::InternalError(Some(text.clone())),
    }
}
