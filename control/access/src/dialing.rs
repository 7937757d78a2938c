//! Explains failed connections to other servers in the words of Go's libraries, which people and tools look
//! for.

use std::io;

use rustls::CertificateError;

/// Why the connection to `address` (`10.0.0.1:443`) failed, over TCP or TLS.
pub fn connect_error(address: &str, error: &io::Error) -> String {
    certificate_error(error).unwrap_or_else(|| tcp_error(address, error))
}

/// Why the TCP connection to `address` failed.
pub fn tcp_error(address: &str, error: &io::Error) -> String {
    let why = match error.kind() {
        io::ErrorKind::ConnectionRefused => "connection refused",
        io::ErrorKind::HostUnreachable => "no route to host",
        io::ErrorKind::NetworkUnreachable => "network is unreachable",
        io::ErrorKind::TimedOut => "connection timed out",
        _ => return format!("dial tcp {address}: {error}"),
    };
    format!("dial tcp {address}: connect: {why}")
}

/// Why the TLS handshake failed.
pub fn tls_error(error: &io::Error) -> String {
    certificate_error(error).unwrap_or_else(|| error.to_string())
}

fn certificate_error(error: &io::Error) -> Option<String> {
    match error.get_ref()?.downcast_ref::<rustls::Error>()? {
        rustls::Error::InvalidCertificate(problem) => {
            Some(format!("tls: failed to verify certificate: x509: {}", certificate_problem(problem)))
        }
        _ => None,
    }
}

fn certificate_problem(problem: &CertificateError) -> String {
    match problem {
        CertificateError::UnknownIssuer => "certificate signed by unknown authority".into(),
        CertificateError::Expired
        | CertificateError::ExpiredContext { .. }
        | CertificateError::NotValidYet
        | CertificateError::NotValidYetContext { .. } => "certificate has expired or is not yet valid".into(),
        CertificateError::NotValidForNameContext { expected, presented } if presented.is_empty() => {
            format!("certificate is not valid for any names, but wanted to match {}", expected.to_str())
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            // webpki formats the names as `DnsName("localhost")`.
            let names = presented.iter().map(|name| name.split('"').nth(1).unwrap_or(name));
            let names = names.collect::<Vec<_>>().join(", ");
            format!("certificate is valid for {names}, not {}", expected.to_str())
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(error: impl Into<io::Error>, expected: &str) {
        assert_eq!(connect_error("10.0.0.1:443", &error.into()), expected);
    }

    fn certificate(problem: CertificateError) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, rustls::Error::InvalidCertificate(problem))
    }

    #[test]
    fn connection_errors_are_worded_as_go_words_them() {
        check(io::ErrorKind::ConnectionRefused, "dial tcp 10.0.0.1:443: connect: connection refused");
        check(io::ErrorKind::HostUnreachable, "dial tcp 10.0.0.1:443: connect: no route to host");
        check(io::Error::other("odd"), "dial tcp 10.0.0.1:443: odd");
        let start = "tls: failed to verify certificate: x509:";
        check(
            certificate(CertificateError::UnknownIssuer),
            &format!("{start} certificate signed by unknown authority"),
        );
        check(
            certificate(CertificateError::NotValidYet),
            &format!("{start} certificate has expired or is not yet valid"),
        );
        let wrong = |presented: &[&str]| {
            certificate(CertificateError::NotValidForNameContext {
                expected: "hooks.shop.svc".try_into().expect("a name"),
                presented: presented.iter().map(ToString::to_string).collect(),
            })
        };
        check(
            wrong(&[r#"DnsName("localhost")"#, r#"DnsName("a.b")"#]),
            &format!("{start} certificate is valid for localhost, a.b, not hooks.shop.svc"),
        );
        check(
            wrong(&[]),
            &format!("{start} certificate is not valid for any names, but wanted to match hooks.shop.svc"),
        );
    }
}
