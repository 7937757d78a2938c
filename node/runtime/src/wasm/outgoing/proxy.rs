//! The proxies in a container's environment: `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, in upper or lower case.
//!
//! A proxy gives a guest no access that it lacks otherwise:
//! - It is told only the host and port that were checked against the lists of allowed hosts.
//! - Requests to the cluster never go through it, so the NetworkPolicies for the real client apply.
//! - The connection to it must be allowed by NetworkPolicies, like any other.
//! - Only the pod's spec can name it. An image that could would get a copy of every request.
//!
//! Specification: <https://www.rfc-editor.org/rfc/rfc9110#section-9.3.6>

use std::net::IpAddr;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Uri, Version, header, uri::Authority};
use http_body_util::Empty;
use hyper::client::conn::http1;
use hyper_util::{
    client::proxy::matcher::{Intercept, Matcher},
    rt::TokioIo,
};
use k8s_cri::v1::KeyValue;
use naru_model::loopback::{self, Block};
use naru_wasi_shim::{HttpBody, NetworkError};
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

use super::{errors::ConnectError, url::is_tls};
use crate::wasm::pod_network::PodNet;

#[derive(Default)]
pub struct Proxies {
    http: Option<Box<ProxyVariable>>,
    https: Option<Box<ProxyVariable>>,
}

struct ProxyVariable {
    name: &'static str,
    /// `None` if the value is not the URL of an HTTP proxy.
    matcher: Option<Matcher>,
}

/// The proxy for a request.
#[derive(Clone)]
pub struct Proxy(Intercept);

impl Proxies {
    /// `env` are the variables from the pod's spec, without those of the image.
    pub fn new(env: &[KeyValue]) -> Self {
        let value = |name: &str| {
            let find = |name: &str| env.iter().rfind(|variable| variable.key == name);
            [find(name), find(&name.to_ascii_lowercase())]
                .into_iter()
                .flatten()
                .map(|variable| variable.value.as_str())
                .find(|value| !value.is_empty())
        };
        let variable = |name| {
            let builder = |url: &str| Matcher::builder().all(url);
            let url = value(name)?;
            let proxy = builder(url).build_lossy().intercept(&Uri::from_static("http://example.com/"));
            let is_valid = proxy.is_some_and(|proxy| proxy.uri().scheme_str() == Some("http"));
            let matcher =
                is_valid.then(|| builder(url).no(value("NO_PROXY").unwrap_or_default()).build_lossy());
            Some(Box::new(ProxyVariable { name, matcher }))
        };
        Self { http: variable("HTTP_PROXY"), https: variable("HTTPS_PROXY") }
    }

    /// # Errors
    /// The request needs a proxy whose URL is invalid.
    pub(super) fn choose(&self, pod: &PodNet, uri: &Uri) -> Result<Option<Proxy>, NetworkError> {
        let variable = if is_tls(uri) { &self.https } else { &self.http };
        let variable = variable.as_ref().filter(|_| !is_in_cluster(pod, uri.host().unwrap_or_default()));
        variable.map_or(Ok(None), |variable| variable.intercept(uri))
    }
}

impl ProxyVariable {
    fn intercept(&self, uri: &Uri) -> Result<Option<Proxy>, NetworkError> {
        // The value may have a password, so it is not shown.
        let invalid = || NetworkError::Other(format!("{} is not of the form http://host:port", self.name));
        Ok(self.matcher.as_ref().ok_or_else(invalid)?.intercept(uri).map(Proxy))
    }
}

impl Proxy {
    pub fn address(&self) -> (&str, u16) {
        (self.0.uri().host().unwrap_or_default(), self.0.uri().port_u16().unwrap_or(80))
    }

    /// Makes a request fit for the proxy. Returns its authority, in a form that no proxy can take for another host.
    pub fn prepare(&self, request: &mut Request<HttpBody>) -> Result<Authority, NetworkError> {
        let refused = |what: &str| NetworkError::Other(format!("{what} cannot be sent through a proxy"));
        let uri = request.uri();
        let host = uri.host().unwrap_or_default();
        let is_name = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        if !is_name && parse_address(host).is_none() {
            return Err(refused("a request for such a host name"));
        }
        if request.method() == Method::CONNECT || !uri.path().starts_with('/') {
            return Err(refused("a request without a path"));
        }
        let text = uri.port_u16().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"));
        let (Ok(authority), Ok(host)) = (text.parse(), HeaderValue::try_from(&text)) else {
            return Err(refused("a request without a host"));
        };
        // With TLS, the headers are for the server, and the credentials go into the tunnel's request.
        if !is_tls(uri) {
            *request.version_mut() = Version::HTTP_11;
            self.authorize(request);
        }
        request.headers_mut().insert(header::HOST, host);
        Ok(authority)
    }

    /// Has the proxy at the other end of `stream` connect it to `target`.
    pub async fn tunnel(&self, stream: TcpStream, target: &Uri) -> Result<TcpStream, ConnectError> {
        let target = format!("{}:{}", target.host().unwrap_or_default(), target.port_u16().unwrap_or(443));
        let mut request =
            Request::connect(&target).header(header::HOST, &target).body(Empty::<Bytes>::new())?;
        self.authorize(&mut request);
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection.with_upgrades()));
        let response = sender.send_request(request).await?;
        if !response.status().is_success() {
            return Err(format!("CONNECT {target} got the response {}", response.status()).into());
        }
        // Nothing is buffered: in TLS, the client sends first.
        let parts = hyper::upgrade::on(response).await?.downcast::<TokioIo<TcpStream>>();
        Ok(parts.map_err(|_| "the tunnel is not the proxy's connection")?.io.into_inner())
    }

    /// Names the proxy in an error, as the address in it is not that of the request's host.
    pub fn explain(&self, mut error: NetworkError) -> NetworkError {
        use NetworkError::*;
        if let NoSuchName(text) | Refused(text) | TimedOut(text) | Certificate(text) | Tls(text)
        | Other(text) = &mut error
        {
            let (host, port) = self.address();
            *text = format!("{text} (through the proxy {host}:{port})");
        }
        error
    }

    fn authorize<B>(&self, request: &mut Request<B>) {
        if let Some(credentials) = self.0.basic_auth() {
            request.headers_mut().insert(header::PROXY_AUTHORIZATION, credentials.clone());
        }
    }
}

/// Whether `host` is the pod itself, an entry of its hosts file, or a name or address of the cluster.
fn is_in_cluster(pod: &PodNet, host: &str) -> bool {
    let Some(address) = parse_address(host).map(|address| address.to_canonical()) else {
        return pod.dns.own_addresses(host).is_some() || pod.network.is_cluster_name(&pod.dns, host);
    };
    let block = |address| loopback::ipv4(address).and_then(Block::of);
    address.is_loopback()
        || address.is_unspecified()
        || address == pod.address
        || block(address).is_some_and(|address_block| Some(address_block) == block(pod.address))
}

fn parse_address(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    fn proxy_for(env: &[(&str, &str)], uri: &str) -> Result<Option<Proxy>, NetworkError> {
        let env: Vec<_> =
            env.iter().map(|(key, value)| KeyValue { key: (*key).into(), value: (*value).into() }).collect();
        Proxies::new(&env).http.map_or(Ok(None), |variable| variable.intercept(&uri.parse().unwrap()))
    }

    #[test]
    fn variables_have_either_case_and_an_invalid_one_is_an_error() {
        let env = [("HTTP_PROXY", ""), ("http_proxy", "squid:3128"), ("NO_PROXY", ".corp, 192.0.2.0/24")];
        assert_eq!(proxy_for(&env, "http://example.com/").unwrap().unwrap().address(), ("squid", 3128));
        for direct in ["http://wiki.corp/", "http://192.0.2.7/"] {
            assert!(proxy_for(&env, direct).unwrap().is_none(), "{direct}");
        }
        for invalid in ["socks5://jane:secret@squid", "https://squid", "not a url"] {
            let error = proxy_for(&[("HTTP_PROXY", invalid)], "http://example.com/").err().unwrap();
            assert_eq!(error.to_string(), "HTTP_PROXY is not of the form http://host:port");
        }
    }

    #[test]
    fn a_proxy_is_told_only_the_host_that_was_checked() {
        let prepare = |method: Method, uri: &str| {
            let proxy =
                proxy_for(&[("HTTP_PROXY", "http://jane:secret@squid")], "http://a/").unwrap().unwrap();
            let body = Empty::new().map_err(|never| match never {}).boxed_unsync();
            let mut request =
                Request::builder().method(method).uri(uri).header("host", "evil").body(body).unwrap();
            let authority = proxy.prepare(&mut request).ok()?;
            assert_eq!(request.headers()["host"], authority.as_str());
            Some((authority.to_string(), request.headers().contains_key(header::PROXY_AUTHORIZATION)))
        };
        assert_eq!(prepare(Method::GET, "http://evil:80@good:81/"), Some(("good:81".into(), true)));
        assert_eq!(prepare(Method::GET, "https://[2001:db8::1]/"), Some(("[2001:db8::1]".into(), false)));
        assert_eq!(prepare(Method::GET, "http://evil;.good/"), None);
        assert_eq!(prepare(Method::CONNECT, "http://good/"), None);
    }
}
