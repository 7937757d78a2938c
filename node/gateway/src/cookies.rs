//! Drops the cookies that a tenant sets for a domain which it shares with others.
//!
//! Browsers would send them to the neighbours, where they could replace a session or exceed the limit for headers.
//! Not here: cookies that scripts set. Only the Public Suffix List stops those.
//!
//! Specification: <https://www.rfc-editor.org/rfc/rfc6265#section-5.2>

use http::{HeaderMap, HeaderValue, header::SET_COOKIE};
use naru_routing::Domains;

/// The line in the application's log.
pub const DROPPED: &str =
    "a cookie was dropped, because its Domain does not belong to this tenant alone: remove that attribute";

/// Removes the cookies that the tenant `namespace` may not set, and returns whether there were any. Without `domains`, only
/// cookies for the request's own host stay.
pub fn drop_shared(headers: &mut HeaderMap, domains: Option<&Domains>, namespace: &str) -> bool {
    let is_own = |domain: &[u8]| {
        domains
            .zip(plain_domain(domain))
            .is_some_and(|(domains, domain)| domains.allow_cookies(&domain, namespace))
    };
    let is_allowed = |cookie: &&HeaderValue| {
        // Clients differ in which of several attributes counts.
        let mut named = domain_attributes(cookie.as_bytes());
        named.next().is_none_or(|first| is_own(first) && named.all(|other| other == first))
    };
    let cookies = headers.get_all(SET_COOKIE);
    if cookies.iter().all(|cookie| is_allowed(&cookie)) {
        return false;
    }
    let kept: Vec<_> = cookies.iter().filter(is_allowed).cloned().collect();
    headers.remove(SET_COOKIE);
    for cookie in kept {
        headers.append(SET_COOKIE, cookie);
    }
    true
}

/// The values of a cookie's `Domain` attributes. An empty one has no effect.
fn domain_attributes(cookie: &[u8]) -> impl Iterator<Item = &[u8]> {
    cookie.split(|byte| *byte == b';').skip(1).filter_map(|attribute| {
        let mut halves = attribute.splitn(2, |byte| *byte == b'=').map(<[u8]>::trim_ascii);
        let (name, value) = (halves.next()?, halves.next()?);
        (name.eq_ignore_ascii_case(b"domain") && !value.is_empty()).then_some(value)
    })
}

/// The domain in lower case. `None` if it has quotes, escapes or other characters that a client might decode.
fn plain_domain(domain: &[u8]) -> Option<String> {
    let is_plain = domain.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(byte));
    is_plain.then(|| String::from_utf8_lossy(domain).trim_matches('.').to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_tenant_sets_cookies_only_for_domains_that_are_entirely_its_own() {
        let granted =
            json!({ "shop.org": "shop", "mall.org": "shop", "pay.mall.org": "bank", "example.com": "shop" });
        let domains = json!({ "cluster": "apps.example.com", "granted": granted, "tenants": ["shop"] });
        let domains: Domains = serde_json::from_value(domains).unwrap();
        for (cookie, is_kept) in [
            ("a=b; Path=/; Secure", true),
            ("domain=apps.example.com; Domain=", true),
            ("a=b; Domain=Web.shop.apps.example.com", true),
            ("a=b; Domain=.shop.org", true),
            ("a=b; Domain=www.mall.org", true),
            ("a=b; Domain=mall.org", false),
            ("a=b; Domain=example.com", false),
            ("a=b;\tdOMAIN = .apps.example.com. ; Path=/", false),
            // The host of an application of the namespace `default`.
            ("a=b; Domain=shop.apps.example.com", false),
            ("a=b; Domain=..shop.apps.example.com", false),
            ("a=b; Domain=localhost", false),
            ("a=b; Domain=shop.org; Domain=apps.example.com", false),
            ("a=b; Domain=apps.example.com; Domain=shop.org", false),
            ("a=b; Domain=apps.example.com, c=d.shop.org", false),
            ("a=ü; Domain=apps.example.com", false),
        ] {
            let values = ["x=1", cookie, "y=2"].map(|text| HeaderValue::from_bytes(text.as_bytes()).unwrap());
            let mut headers: HeaderMap = values.into_iter().map(|value| (SET_COOKIE, value)).collect();
            assert_eq!(drop_shared(&mut headers, Some(&domains), "shop"), !is_kept, "{cookie}");
            let left: Vec<_> =
                headers.get_all(SET_COOKIE).iter().map(|value| value.to_str().unwrap()).collect();
            assert_eq!(left, if is_kept { vec!["x=1", cookie, "y=2"] } else { vec!["x=1", "y=2"] });
        }
    }
}
