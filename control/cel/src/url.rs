//! URLs as Go parses them: absolute ones, and absolute paths.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::{NO_OVERLOAD, Value, eval::Evaluated, value::Key};

/// Characters that are not percent-encoded when a path is re-encoded.
const IN_PATH: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b'/')
    .remove(b':')
    .remove(b';')
    .remove(b'=')
    .remove(b'@');
/// Further characters that a path may contain without being re-encoded.
const ALSO_IN_PATH: &str = "!'()*[]%";
/// Characters that a host may have, besides letters and digits.
const IN_HOST: &str = "-_.~!$&'()*+,;=:[]<>\"";

/// A parsed URL.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Url {
    /// The whole URL.
    pub text: String,
    scheme: String,
    host: String,
    path: String,
    query: String,
}

/// Parses a URL.
///
/// # Errors
/// The reason, in Go's words.
pub fn parse(text: &str) -> Result<Url, String> {
    let problem = |problem: Problem| format!("parse {text:?}: {problem}");
    // Like Go's `ParseRequestURI`, this check does not end the URL at a `#`.
    split(text, true).map_err(problem)?;
    let (before, fragment) = text.split_once('#').unwrap_or((text, ""));
    check_escapes(fragment).map_err(problem)?;
    let url = split(before, false).map_err(problem)?;
    let rest = text.get(url.scheme.len()..).unwrap_or_default();
    Ok(Url { text: format!("{}{rest}", url.scheme), ..url })
}

type Problem = Cow<'static, str>;

/// Splits a URL without a fragment into its parts. `//` at the start begins a path in a request, and a host
/// elsewhere.
fn split(text: &str, is_request: bool) -> Result<Url, Problem> {
    if text.bytes().any(|byte| byte.is_ascii_control()) {
        return Err("net/url: invalid control character in URL".into());
    }
    if text.is_empty() {
        return Err("empty url".into());
    }
    let (scheme, rest) = scheme(text)?;
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let mut url = Url { scheme: scheme.to_lowercase(), query: query.into(), ..Url::default() };
    if !rest.starts_with('/') {
        // `mailto:somebody` is valid, but has neither host nor path.
        return if scheme.is_empty() && text != "*" {
            Err("invalid URI for request".into())
        } else {
            Ok(url)
        };
    }
    let has_host = !scheme.is_empty() || !is_request && !rest.starts_with("///");
    let path = match rest.strip_prefix("//").filter(|_| has_host) {
        Some(rest) => {
            let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            url.host = host(authority)?;
            path
        }
        None => rest,
    };
    check_escapes(path)?;
    let is_written_well = path.chars().all(|character| {
        character.is_ascii_alphanumeric()
            || "-_.~$&+,/:;=@".contains(character)
            || ALSO_IN_PATH.contains(character)
    });
    url.path = if is_written_well {
        path.into()
    } else {
        utf8_percent_encode(&percent_decode_str(path).decode_utf8_lossy(), IN_PATH).to_string()
    };
    Ok(url)
}

/// Splits off the scheme; "" if there is none.
fn scheme(text: &str) -> Result<(&str, &str), Problem> {
    let is_part = |character: char| character.is_ascii_alphanumeric() || "+-.".contains(character);
    match text.split_once(':') {
        Some(("", _)) => Err("missing protocol scheme".into()),
        Some((scheme, rest))
            if scheme.starts_with(|first: char| first.is_ascii_alphabetic())
                && scheme.chars().all(is_part) =>
        {
            Ok((scheme, rest))
        }
        _ => Ok(("", text)),
    }
}

/// The host and port of a URL's authority, without the userinfo.
fn host(authority: &str) -> Result<String, Problem> {
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let is_user =
        |character: char| character.is_ascii_alphanumeric() || "-._:~!$&'()*+,;=%@".contains(character);
    let port = if host.starts_with('[') {
        let Some((_, port)) = host.rsplit_once(']') else { return Err("missing ']' in host".into()) };
        port
    } else {
        host.find(':').map_or("", |at| &host[at..])
    };
    if !port.is_empty() && !is_port(port) {
        return Err(format!("invalid port {port:?} after host").into());
    }
    check_escapes(host)?;
    let is_wrong = |character: &char| {
        character.is_ascii()
            && !character.is_ascii_alphanumeric()
            && *character != '%'
            && !IN_HOST.contains(*character)
    };
    if let Some(wrong) = host.chars().find(is_wrong) {
        return Err(format!("invalid character {:?} in host name", wrong.to_string()).into());
    }
    if !user.chars().all(is_user) {
        return Err("net/url: invalid userinfo".into());
    }
    check_escapes(user)?;
    Ok(percent_decode_str(host).decode_utf8_lossy().into_owned())
}

/// Whether `text` is a colon, followed by nothing but digits.
fn is_port(text: &str) -> bool {
    text.strip_prefix(':').is_some_and(|port| port.bytes().all(|byte| byte.is_ascii_digit()))
}

fn check_escapes(text: &str) -> Result<(), Problem> {
    let is_escape = |after: &str| {
        after.as_bytes().get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    };
    match text.split('%').skip(1).find(|after| !is_escape(after)) {
        None => Ok(()),
        Some(after) => {
            let shown: String = after.chars().take(2).collect();
            Err(format!("invalid URL escape {:?}", format!("%{shown}")).into())
        }
    }
}

impl Url {
    fn host_and_port(&self) -> (&str, &str) {
        let (host, port) = match self.host.rfind(':') {
            Some(at) if is_port(&self.host[at..]) => (&self.host[..at], &self.host[at + 1..]),
            _ => (self.host.as_str(), ""),
        };
        let plain = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        (plain.unwrap_or(host), port)
    }

    /// The functions of URLs, such as `getHost`.
    pub fn call(&self, name: &str) -> Evaluated {
        Ok(match name {
            "getScheme" => Value::text(self.scheme.as_str()),
            "getHost" => Value::text(self.host.as_str()),
            "getHostname" => Value::text(self.host_and_port().0),
            "getPort" => Value::text(self.host_and_port().1),
            "getEscapedPath" => Value::text(self.path.as_str()),
            "getQuery" => self.values(),
            _ => return Err(NO_OVERLOAD),
        })
    }

    /// The query as a map from keys to lists of values. Malformed pairs are left out.
    fn values(&self) -> Value {
        let mut query: BTreeMap<Key, Vec<Value>> = BTreeMap::new();
        for pair in self.query.split('&').filter(|pair| !pair.is_empty() && !pair.contains(';')) {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            if check_escapes(key).is_err() || check_escapes(value).is_err() {
                continue;
            }
            let plain =
                |text: &str| percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned();
            query.entry(Key::text(&plain(key))).or_default().push(Value::text(plain(value)));
        }
        Value::Map(Arc::new(query.into_iter().map(|(key, values)| (key, Value::list(values))).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_urls_are_refused() {
        for (text, problem) in [
            ("https://user:pass@example.com:80/path?query=val#fragment", ""),
            ("/absolute-path", ""),
            ("mailto:somebody", ""),
            ("https://[::1]:80/", ""),
            ("https://a:b:c/", "invalid port \":b:c\" after host"),
            ("https://::1/", "invalid port \"::1\" after host"),
            ("../relative-path", "invalid URI for request"),
            ("", "empty url"),
            (":x", "missing protocol scheme"),
            ("https://a b/", "invalid character \" \" in host name"),
            ("/%zz", "invalid URL escape \"%zz\""),
        ] {
            let expected =
                if problem.is_empty() { Ok(()) } else { Err(format!("parse {text:?}: {problem}")) };
            assert_eq!(parse(text).map(|_| ()), expected);
        }
    }

    #[test]
    fn a_url_is_split_into_scheme_host_port_path_and_query() {
        for (text, function, expected) in [
            ("HTTPS://example.com:80/", "getScheme", "https"),
            ("https://example.com:80/", "getHost", "example.com:80"),
            ("https://[::1]:80/", "getHost", "[::1]:80"),
            ("https://[::1]:80/", "getHostname", "::1"),
            ("https://[::1]/", "getHostname", "::1"),
            ("https://example.com:80/", "getPort", "80"),
            ("https://example.com/", "getPort", ""),
            ("https://example.com/with spaces/é", "getEscapedPath", "/with%20spaces/%C3%A9"),
            ("https://example.com/a%2Fb", "getEscapedPath", "/a%2Fb"),
            ("/path", "getHost", ""),
            ("//example.com/path", "getHost", "example.com"),
        ] {
            assert_eq!(parse(text).expect(text).call(function), Ok(Value::text(expected)), "{text}");
        }
    }
}
