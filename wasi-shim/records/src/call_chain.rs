//! The calls that have led to a request, so that a loop of calls ends.
//!
//! The chain travels in a header, which guests neither see nor set: a random ID, and then the host of each call. Any URL may
//! lead back to a gateway, so servers outside the cluster get the header too. A host is therefore written as a hash, and by
//! name only once the chain has returned to it.
//!
//! Any client can send the header, and with a long chain it would make the application's own calls fail. So the ID is followed by
//! a signature, with a key that all containers of a cluster have.

use std::{
    fmt,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::Arc,
};

use http::{HeaderMap, HeaderName, HeaderValue};
use ring::hmac;

/// The header's name.
pub const CALL_CHAIN: HeaderName = HeaderName::from_static("naru-call-chain");

/// Maximum length of a host name in the header, in bytes.
const MAX_HOST: usize = 64;
/// The prefix of a hashed host.
const HASHED: char = '#';
/// From this number of calls to one host on, a chain counts as recursive.
const RECURSIVE_CALLS: usize = 4;

/// Prints as the hosts of its last cycle, such as `cart -> stock -> cart`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallChain {
    id: u64,
    /// Separated by spaces. `None` for a request that no guest has sent.
    hosts: Option<Arc<str>>,
}

impl CallChain {
    /// Maximum number of calls in a chain.
    pub const MAX_DEPTH: usize = 32;

    /// A new chain without calls.
    pub fn begin() -> Self {
        Self { id: rand::random(), hosts: None }
    }

    /// Removes the header unless it was signed with `key`.
    pub fn remove_forged(headers: &mut HeaderMap, key: &str) {
        let Some(value) = headers.get(CALL_CHAIN) else { return };
        let is_signed = |(chain, signature): (Self, u64)| signature == chain.signature(key);
        if !Self::parse(value).is_some_and(is_signed) {
            headers.remove(CALL_CHAIN);
        }
    }

    /// `None` if the header is missing or invalid. Its signature is left to [`Self::remove_forged`].
    pub fn from_headers(headers: &HeaderMap) -> Option<Self> {
        Self::parse(headers.get(CALL_CHAIN)?).map(|(chain, _)| chain)
    }

    /// The chain in a header, and its signature.
    fn parse(value: &HeaderValue) -> Option<(Self, u64)> {
        let (head, hosts) = value.to_str().ok()?.split_once(' ')?;
        let (id, signature) = head.split_once('.')?;
        let (id, signature) = (u64::from_str_radix(id, 16).ok()?, u64::from_str_radix(signature, 16).ok()?);
        // A client on a socket can send one call too many, which its receiver refuses.
        let is_valid = |(index, host): (usize, &str)| index <= Self::MAX_DEPTH && host.len() <= MAX_HOST;
        hosts
            .split(' ')
            .enumerate()
            .all(is_valid)
            .then(|| (Self { id, hosts: Some(hosts.into()) }, signature))
    }

    /// This chain, followed by a call to `host`.
    pub fn with_call(&self, host: &str) -> Self {
        let letters = host.chars().take(MAX_HOST).filter(char::is_ascii_graphic);
        let name: String = letters.map(|letter| letter.to_ascii_lowercase()).collect();
        let mut hasher = DefaultHasher::new();
        (self.id, &name).hash(&mut hasher);
        let hashed = format!("{HASHED}{:x}", hasher.finish() as u32);
        let added = if self.hosts().any(|known| known == hashed) { name } else { hashed };
        let hosts = match &self.hosts {
            Some(hosts) => format!("{hosts} {added}"),
            None => added,
        };
        Self { id: self.id, hosts: Some(hosts.into()) }
    }

    /// The header, signed with `key`.
    pub fn header_value(&self, key: &str) -> HeaderValue {
        let (signature, hosts) = (self.signature(key), self.hosts.as_deref().unwrap_or_default());
        HeaderValue::try_from(format!("{:x}.{signature:x} {hosts}", self.id))
            .expect("the hosts are printable ASCII")
    }

    /// The start of an HMAC. As a number, it is compared in constant time.
    fn signature(&self, key: &str) -> u64 {
        let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()));
        context.update(&self.id.to_be_bytes());
        context.update(self.hosts.as_deref().unwrap_or_default().as_bytes());
        u64::from_be_bytes(*context.sign().as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
    }

    /// All calls that result from one client's request have the same ID.
    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn is_too_deep(&self) -> bool {
        self.hosts().count() > Self::MAX_DEPTH
    }

    /// Whether the last call is at least the fourth to its host.
    pub fn is_recursive(&self) -> bool {
        self.hosts().next_back().is_some_and(|last| self.calls_to(last) >= RECURSIVE_CALLS)
    }

    /// Whether more than half of the depth is used up, or the next call can be recursive.
    pub fn is_near_limit(&self) -> bool {
        self.hosts().count() > Self::MAX_DEPTH / 2
            || self.hosts().any(|host| self.calls_to(host) + 1 >= RECURSIVE_CALLS)
    }

    fn hosts(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.hosts.iter().flat_map(|hosts| hosts.split(' '))
    }

    fn calls_to(&self, host: &str) -> usize {
        // The first call is listed by its hash.
        if host.starts_with(HASHED) { 1 } else { 1 + self.hosts().filter(|known| *known == host).count() }
    }
}

impl fmt::Display for CallChain {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.hosts().filter(|host| !host.starts_with(HASHED)).collect();
        let Some((last, earlier)) = names.split_last() else { return formatter.write_str("different hosts") };
        let start = earlier.iter().rposition(|name| name == last).unwrap_or(0);
        formatter.write_str(&names[start..].join(" -> "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "the cluster's";

    fn parse(value: HeaderValue) -> Option<CallChain> {
        CallChain::from_headers(&HeaderMap::from_iter([(CALL_CHAIN, value)]))
    }

    #[test]
    fn only_a_header_with_the_signature_of_its_whole_chain_stays() {
        let chain = after("a b");
        let signed = chain.header_value(KEY).to_str().unwrap().to_owned();
        let (_, signed_hosts) = signed.split_once('.').unwrap();
        for (value, stays) in [
            (signed.clone(), true),
            (format!("{signed} c"), false),
            (format!("{:x}.{signed_hosts}", chain.id ^ 1), false),
            (chain.header_value("another").to_str().unwrap().to_owned(), false),
            ("7 a a a a".into(), false),
        ] {
            let mut headers = HeaderMap::from_iter([(CALL_CHAIN, value.parse().unwrap())]);
            CallChain::remove_forged(&mut headers, KEY);
            assert_eq!(headers.contains_key(CALL_CHAIN), stays, "{value}");
        }
    }

    /// The chain as it arrives after calls to `hosts`.
    fn after(hosts: &str) -> CallChain {
        let call = |chain: CallChain, host| parse(chain.with_call(host).header_value(KEY)).unwrap();
        hosts.split_whitespace().fold(CallChain::begin(), call)
    }

    #[test]
    fn a_loop_becomes_too_deep_and_names_its_hosts() {
        let cycles = "cart stock price ".repeat(10);
        assert!(!after(&format!("front {cycles} cart")).is_too_deep());
        let chain = after(&format!("front {cycles} cart STOCK"));
        assert!(chain.is_too_deep());
        assert_eq!(chain.to_string(), "stock -> price -> cart -> stock");
        assert!(!chain.header_value(KEY).to_str().unwrap().contains("front"));
    }

    #[test]
    fn a_chain_is_near_its_limit_before_it_is_recursive() {
        for (hosts, is_near_limit, is_recursive) in [
            ("", false, false),
            ("a b a b", false, false),
            ("a b a b a c", true, false),
            ("a a a", true, false),
            ("a a a a", true, true),
            ("a a a a b", true, false),
            ("a b c d e f g h i j k l m n o p q", true, false),
        ] {
            let chain = after(hosts);
            assert_eq!(
                (chain.is_near_limit(), chain.is_recursive()),
                (is_near_limit, is_recursive),
                "{hosts}"
            );
        }
    }

    #[test]
    fn invalid_headers_are_ignored_and_no_host_makes_one() {
        for invalid in
            ["7.1".into(), "x.1 a".into(), "7.1".to_owned() + &" a".repeat(34), format!("7.1 {:a<65}", "")]
        {
            assert_eq!(parse(invalid.parse().unwrap()), None, "{invalid}");
        }
        let host = "a é\n".repeat(100);
        let chain = CallChain::begin().with_call(&host).with_call(&host);
        assert_eq!(parse(chain.header_value(KEY)).unwrap().hosts().count(), 2);
    }
}
