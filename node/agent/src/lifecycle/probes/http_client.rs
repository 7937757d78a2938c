//! Sends HTTP requests for probes and hooks, each on a new connection and with a deadline. Errors read like Go's.

use std::{io, sync::LazyLock, time::Duration};

use naru_connections::real_port;
use naru_error_chain::{find_cause, with_sources};
use reqwest::{
    Client,
    header::{self, HeaderMap, HeaderName, HeaderValue},
    redirect::{Action, Attempt, Policy},
};
use tokio::net::TcpStream;

use crate::services::join_host_port;

/// Bytes of a response body that are read: for messages, and to let the server finish.
const BODY_LIMIT: usize = 10 << 10;

/// The largest number of requests for one probe, redirects included.
const MAX_REQUESTS: usize = 10;
const TOO_MANY: &str = "stopped after 10 redirects";

/// Probes don't verify certificates: they check that the container serves, not its identity.
static CLIENT: LazyLock<Client> = LazyLock::new(|| {
    let tls = naru_trust::unverified_tls().with_no_client_auth();
    let builder = naru_http_client::reqwest_builder(tls)
        .no_proxy()
        .redirect(Policy::custom(follow))
        .http1_only()
        .pool_max_idle_per_host(0);
    builder.build().expect("the settings are constants that fit")
});

/// Follows redirects on the same host, whatever the port. A redirect to another host is returned as the response.
fn follow(attempt: Attempt) -> Action {
    let first = attempt.previous().first().and_then(|url| url.host_str());
    if attempt.url().host_str() != first {
        attempt.stop()
    } else if attempt.previous().len() >= MAX_REQUESTS {
        attempt.error(TOO_MANY)
    } else {
        attempt.follow()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpTarget {
    pub is_https: bool,
    pub host: String,
    pub port: u16,
    /// With a leading slash.
    pub path: String,
    pub headers: Vec<(String, String)>,
}

impl HttpTarget {
    pub fn url(&self) -> String {
        let scheme = if self.is_https { "https" } else { "http" };
        format!("{scheme}://{}{}", join_host_port(&self.host, self.port.into()), self.path)
    }

    /// Sends the GET request. Returns the status code and the start of the body.
    pub async fn get(&self, timeout: Duration, user_agent: &str) -> Result<(u16, String), String> {
        let response = tokio::time::timeout(timeout, self.exchange(user_agent)).await;
        let result = response.unwrap_or_else(|_| {
            Err("context deadline exceeded (Client.Timeout exceeded while awaiting headers)".into())
        });
        result.map_err(|reason| format!("Get {:?}: {reason}", self.url()))
    }

    async fn exchange(&self, user_agent: &str) -> Result<(u16, String), String> {
        let real = Self { port: real_port(&self.host, self.port), ..self.clone() };
        let request = CLIENT.get(real.url()).headers(self.headers(user_agent)?);
        let mut response = request.send().await.map_err(|error| self.reason(&error))?;
        let code = response.status().as_u16();
        let mut body = Vec::new();
        // A truncated body does not invalidate the status code.
        while let Ok(Some(chunk)) = response.chunk().await
            && body.len() + chunk.len() <= BODY_LIMIT
        {
            body.extend_from_slice(&chunk);
        }
        Ok((code, String::from_utf8_lossy(&body).into_owned()))
    }

    /// The headers of the request. The user's own replace the defaults.
    fn headers(&self, user_agent: &str) -> Result<HeaderMap, String> {
        let mut headers = HeaderMap::new();
        for (name, value) in &self.headers {
            let name: HeaderName = name.parse().map_err(|_| format!("invalid header name {name:?}"))?;
            headers.append(name, value.parse().map_err(|_| format!("invalid header value {value:?}"))?);
        }
        let user_agent = user_agent.parse().map_err(|_| format!("invalid user agent {user_agent:?}"))?;
        headers.entry(header::USER_AGENT).or_insert(user_agent);
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        Ok(headers)
    }

    /// The address to which the connection failed: a redirect may have led to another port.
    fn dialled(&self, error: &reqwest::Error) -> String {
        let address = error.url().and_then(|url| Some((url.host_str()?, url.port_or_known_default()?)));
        address.map_or_else(
            || join_host_port(&self.host, self.port.into()),
            |(host, port)| format!("{host}:{port}"), // An IPv6 address has its brackets already.
        )
    }

    /// Why there is no response, in Go's words.
    fn reason(&self, error: &reqwest::Error) -> String {
        match find_cause::<io::Error>(error) {
            _ if error.is_redirect() => TOO_MANY.into(),
            Some(io) if error.is_connect() => dial_error(&self.dialled(error), io),
            _ if error.is_connect() || error.is_builder() => with_sources(error),
            _ => "EOF".into(),
        }
    }
}

/// Opens a TCP connection, failing as Go does: `dial tcp 127.5.0.2:80: connect: connection refused`.
pub async fn connect(host: &str, port: u16) -> Result<TcpStream, String> {
    let address = join_host_port(host, port.into());
    TcpStream::connect((host, real_port(host, port))).await.map_err(|error| dial_error(&address, &error))
}

fn dial_error(address: &str, error: &io::Error) -> String {
    let reason = match error.kind() {
        io::ErrorKind::ConnectionRefused => "connect: connection refused".into(),
        io::ErrorKind::HostUnreachable => "connect: no route to host".into(),
        io::ErrorKind::NetworkUnreachable => "connect: network is unreachable".into(),
        io::ErrorKind::TimedOut => "i/o timeout".into(),
        _ => error.to_string(),
    };
    format!("dial tcp {address}: {reason}")
}
