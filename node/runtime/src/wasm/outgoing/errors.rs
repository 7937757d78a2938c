//! Turns the errors of the HTTP client into those that guests can tell apart.

use std::{error::Error, io, net::SocketAddr};

use naru_error_chain::{causes, find_cause, root_cause};
use naru_wasi_shim::NetworkError;

pub type ConnectError = Box<dyn Error + Send + Sync>;

pub fn classify(endpoint: SocketAddr, error: &hyper_util::client::legacy::Error) -> NetworkError {
    if let Some(limit) = find_cause::<NetworkError>(error)
        && matches!(limit, NetworkError::LimitReached(_))
    {
        return limit.clone();
    }
    let text = format!("{endpoint}: {}", root_cause(error));
    match find_cause::<rustls::Error>(error) {
        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)) => {
            NetworkError::Certificate(format!(
                "{endpoint}: its CA is not trusted; mount the CA's certificate, and name that file in SSL_CERT_FILE"
            ))
        }
        Some(rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented) => {
            NetworkError::Certificate(text)
        }
        Some(_) => NetworkError::Tls(text),
        None if !error.is_connect() => NetworkError::Other(text),
        None if is_timeout(error) => NetworkError::TimedOut(text),
        None => NetworkError::Refused(text),
    }
}

fn is_timeout(error: &(dyn Error + 'static)) -> bool {
    let io = |cause: &(dyn Error + 'static)| cause.downcast_ref::<io::Error>().map(io::Error::kind);
    causes(error).filter_map(io).any(|kind| kind == io::ErrorKind::TimedOut)
}
