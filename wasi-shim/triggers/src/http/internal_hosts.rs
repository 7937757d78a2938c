//! Keeps clients from posing as a component of a Spin application.
//!
//! Components call each other at `NAME.spin.internal`, so a component may trust a request whose URL has such a host.

use http::{Request, header, uri::Authority};

const DOMAIN: &str = ".spin.internal";

/// Whether a component would see a host under `spin.internal` in the request's URL.
pub fn has_internal_url<B>(request: &Request<B>) -> bool {
    let is_internal = |authority: &Authority| {
        let host = authority.host().trim_end_matches('.').as_bytes();
        host.len()
            .checked_sub(DOMAIN.len())
            .is_some_and(|start| host[start..].eq_ignore_ascii_case(DOMAIN.as_bytes()))
    };
    let (path, mut hosts) = (request.uri().path(), request.headers().get_all(header::HOST).iter());
    // Guests join the host and the path, so a path without a slash would continue the host's name.
    let continues_host = !matches!(path, "" | "*") && !path.starts_with('/');
    continues_host
        || request.uri().authority().is_some_and(is_internal)
        || hosts.any(|host| {
            names_domain(host.as_bytes())
                && Authority::try_from(host.as_bytes()).ok().is_none_or(|host| is_internal(&host))
        })
}

/// Removes the headers from which frameworks take the URL, if they name such a host. Another application's proxy may set
/// them in good faith, so the request is not refused.
pub fn remove_forwarded<B>(request: &mut Request<B>) {
    let headers = request.headers_mut();
    for name in ["forwarded", "x-forwarded-host"] {
        if headers.get_all(name).iter().any(|value| names_domain(value.as_bytes())) {
            headers.remove(name);
        }
    }
}

fn names_domain(text: &[u8]) -> bool {
    text.windows(DOMAIN.len()).any(|part| part.eq_ignore_ascii_case(DOMAIN.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_internal_host_is_found_in_each_spelling_and_place() {
        for (uri, host, expected) in [
            ("/", "a.spin.internal", true),
            ("/", "A.Spin.INTERNAL.:80", true),
            ("/", "shop@a.spin.internal", true),
            ("http://a.spin.internal/", "shop", true),
            ("http://shop/", "a.spin.internal", true),
            ("/a.spin.internal", "shop", false),
            ("/", "a.spin.internal.example", false),
            ("*", "shop", false),
        ] {
            let request = Request::get(uri).header("host", host).body(()).unwrap();
            assert_eq!(has_internal_url(&request), expected, "{uri} {host}");
        }
    }

    #[test]
    fn only_forwarded_headers_with_an_internal_host_are_removed() {
        for (name, value, stays) in [
            ("forwarded", "for=10.0.0.1;host=\"a.spin.internal\"", false),
            ("x-forwarded-host", "a.SPIN.internal, shop", false),
            ("x-forwarded-host", "shop", true),
        ] {
            let mut request = Request::get("/").header(name, value).body(()).unwrap();
            remove_forwarded(&mut request);
            assert_eq!(request.headers().contains_key(name), stays, "{value}");
        }
    }
}
