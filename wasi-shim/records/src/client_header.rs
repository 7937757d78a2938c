//! The header in which a gateway names its client to a pod that it reaches over TCP: `TOKEN ADDRESS:PORT`.
//!
//! The connection's source address proves nothing: masqueraded clients and other pods can have that of a node, too. So
//! the header has a token that only gateways and the pod's node know.

use std::{collections::HashSet, net::SocketAddr};

use http::{HeaderMap, HeaderName, HeaderValue};

/// The header's name.
pub const CLIENT_HEADER: HeaderName = HeaderName::from_static("spin-gateway-client");

/// Replaces the [`CLIENT_HEADER`]. `token` consists of hexadecimal digits.
pub fn set_client_header(headers: &mut HeaderMap, token: &str, client: SocketAddr) {
    let value = HeaderValue::try_from(format!("{token} {client}")).expect("digits and an address");
    headers.insert(CLIENT_HEADER, value);
}

/// Removes the [`CLIENT_HEADER`]. Returns its address if it has one of `tokens`.
///
/// The set's hash is keyed, so the time of a look-up does not show how close a guess was.
pub fn take_client_header(headers: &mut HeaderMap, tokens: &HashSet<String>) -> Option<SocketAddr> {
    let value = headers.remove(CLIENT_HEADER)?;
    let (token, client) = value.to_str().ok()?.split_once(' ')?;
    client.parse().ok().filter(|_| tokens.contains(token))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gateways_header_replaces_all_that_a_client_has_sent() {
        let tokens = HashSet::from(["0a".to_owned(), "1b".to_owned()]);
        for client in ["192.0.2.7:4711", "[2001:db8::7]:4711"] {
            let (mut headers, client) = (HeaderMap::new(), client.parse().unwrap());
            headers.append(CLIENT_HEADER, HeaderValue::from_static("0a 198.51.100.1:1"));
            set_client_header(&mut headers, "1b", client);
            assert_eq!(take_client_header(&mut headers, &tokens), Some(client));
            assert!(headers.is_empty());
        }
    }

    #[test]
    fn a_header_without_the_token_is_ignored_and_removed() {
        let tokens = HashSet::from(["0a".to_owned()]);
        for forged in ["192.0.2.7:1", " 192.0.2.7:1", "0 192.0.2.7:1", "0a0 192.0.2.7:1", "0b 192.0.2.7:1"] {
            let mut headers = HeaderMap::new();
            for _ in 0..2 {
                headers.append(CLIENT_HEADER, HeaderValue::from_static(forged));
            }
            assert_eq!(take_client_header(&mut headers, &tokens), None, "{forged}");
            assert!(headers.is_empty(), "{forged}");
        }
    }
}
