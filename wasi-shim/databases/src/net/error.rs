//! The errors of `naru:net`, with the codes by which drivers recognize them.

use std::io::{self, ErrorKind};

use naru_wasm_engine::NetworkError;
use rustls::CertificateError;
use wasmtime::component::{ComponentType, Lower};

/// The WIT record `error`.
#[derive(Debug, ComponentType, Lower)]
#[component(record)]
pub struct NetError {
    /// The name in Node.js: <https://nodejs.org/api/errors.html>
    pub code: String,
    message: String,
}

impl NetError {
    pub fn new(code: &str, message: impl Into<String>) -> Self {
        Self { code: code.into(), message: message.into() }
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new("EINVAL", message)
    }

    pub fn out_of_memory() -> Self {
        Self::new("ENOMEM", "the memory limit leaves nothing for another connection: close some, or raise it")
    }
}

impl From<NetworkError> for NetError {
    fn from(error: NetworkError) -> Self {
        let code = match error {
            NetworkError::NoSuchName(_) => "ENOTFOUND",
            NetworkError::Denied(_) | NetworkError::NotAllowed(_) => "EACCES",
            NetworkError::Refused(_) => "ECONNREFUSED",
            NetworkError::TimedOut(_) => "ETIMEDOUT",
            NetworkError::LimitReached(_) | NetworkError::TooManyRequests { .. } => "EAI_AGAIN",
            NetworkError::Certificate(_)
            | NetworkError::Tls(_)
            | NetworkError::Loop(_)
            | NetworkError::Other(_) => "EIO",
        };
        Self::new(code, error.to_string())
    }
}

impl From<io::Error> for NetError {
    fn from(error: io::Error) -> Self {
        let code = match error.kind() {
            ErrorKind::ConnectionReset | ErrorKind::ConnectionAborted => "ECONNRESET",
            ErrorKind::BrokenPipe => "EPIPE",
            ErrorKind::TimedOut => "ETIMEDOUT",
            ErrorKind::NotConnected => "ENOTCONN",
            _ => "EIO",
        };
        Self::new(code, error.to_string())
    }
}

impl From<rustls::Error> for NetError {
    fn from(error: rustls::Error) -> Self {
        let rustls::Error::InvalidCertificate(problem) = &error else {
            return Self::new("EPROTO", format!("TLS failed: {error}"));
        };
        let (code, remedy) = match problem {
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                ("CERT_HAS_EXPIRED", "renew it")
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                ("CERT_NOT_YET_VALID", "check the node's clock")
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                ("ERR_TLS_CERT_ALTNAME_INVALID", "connect by one of its subject alternative names")
            }
            _ => (
                "UNABLE_TO_VERIFY_LEAF_SIGNATURE",
                "give its CA to the client, or name the CA's file in SSL_CERT_FILE",
            ),
        };
        Self::new(code, format!("the server's certificate is not trusted ({problem}): {remedy}"))
    }
}
