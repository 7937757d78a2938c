//! Validates IP addresses and networks. Newer API fields accept only the canonical form, older ones any
//! unambiguous one.

use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;

use super::{FieldErrors, Path};

/// Checks an IP address strictly: it must be in canonical form, as newer API fields require.
pub fn ip(path: &Path, text: &str, errors: &mut FieldErrors) {
    canonical(path, text, ip_in_any_form(path, text, errors), errors);
}

/// Checks a CIDR such as `10.9.8.0/24` strictly: it must be in canonical form, as newer API fields require.
pub fn cidr(path: &Path, text: &str, errors: &mut FieldErrors) {
    canonical(path, text, cidr_in_any_form(path, text, errors), errors);
}

fn canonical(path: &Path, text: &str, form: Option<String>, errors: &mut FieldErrors) {
    if let Some(form) = form.filter(|form| form != text) {
        errors.invalid(path, text, &format!("must be in canonical form ({form:?})"));
    }
}

/// Checks an IP address in a legacy field and returns its canonical form. IPv6 may have any spelling, but IPv4-mapped
/// addresses are rejected.
pub fn ip_in_any_form(path: &Path, text: &str, errors: &mut FieldErrors) -> Option<String> {
    let detail = match text.parse::<IpAddr>() {
        Ok(IpAddr::V6(address)) if address.to_ipv4_mapped().is_some() => {
            "must not be an IPv4-mapped IPv6 address"
        }
        Ok(address) => return Some(address.to_string()),
        Err(_) if has_leading_zeros(text) => "must not have leading 0s",
        Err(_) => "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)",
    };
    errors.invalid(path, text, detail);
    None
}

/// As [`ip_in_any_form`], for a CIDR. Its host bits must be 0.
pub fn cidr_in_any_form(path: &Path, text: &str, errors: &mut FieldErrors) -> Option<String> {
    const LEADING_ZEROS: &str = "must not have leading 0s in IP or prefix length";
    let (start, length) = text.split_once('/').unwrap_or_default();
    let detail = match parse_cidr(text) {
        None if has_leading_zeros(start) && parse_cidr(&format!("0.0.0.0/{length}")).is_some() => {
            LEADING_ZEROS
        }
        None => "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)",
        Some(_) if length.len() > 1 && length.starts_with('0') => LEADING_ZEROS,
        Some(IpNet::V6(network)) if network.addr().to_ipv4_mapped().is_some() => {
            "must not have an IPv4-mapped IPv6 address"
        }
        Some(network) if network != network.trunc() => "must not have bits set beyond the prefix length",
        Some(network) => return Some(network.to_string()),
    };
    errors.invalid(path, text, detail);
    None
}

/// The warning for a valid but non-canonical IPv6 address in a legacy field.
pub fn ip_warning(path: &Path, text: &str) -> Option<String> {
    let form = text.parse::<Ipv6Addr>().ok()?.to_string();
    let path = path.as_str();
    (form != text)
        .then(|| format!("{path}: IPv6 address {text:?} should be in RFC 5952 canonical format ({form:?})"))
}

/// As [`ip_warning`], for a CIDR.
pub fn cidr_warning(path: &Path, text: &str) -> Option<String> {
    let IpNet::V6(network) = parse_cidr(text)? else { return None };
    let (path, form) = (path.as_str(), network.to_string());
    (form != text).then(|| {
        format!("{path}: IPv6 CIDR value {text:?} should be in RFC 5952 canonical format ({form:?})")
    })
}

/// Parses an address and its prefix length. Host bits may be set. `IpNet`'s own parser would accept leading
/// zeros in the address.
pub fn parse_cidr(text: &str) -> Option<IpNet> {
    let (address, length) = text.split_once('/')?;
    let is_number = length.bytes().all(|byte| byte.is_ascii_digit());
    IpNet::new(address.parse().ok()?, length.parse().ok().filter(|_| is_number)?).ok()
}

/// `010.0.0.1` is refused, because some parsers read the 010 as octal and others as decimal.
fn has_leading_zeros(text: &str) -> bool {
    let parts: Vec<_> = text.split('.').collect();
    parts.len() == 4
        && parts.iter().all(|part| {
            let digits = part.trim_start_matches('0');
            !part.is_empty() && (digits.is_empty() || digits.parse::<u8>().is_ok())
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(rule: fn(&Path, &str, &mut FieldErrors), text: &str, expected: &str) {
        let mut errors = FieldErrors::default();
        rule(&Path::new("f"), text, &mut errors);
        let found =
            errors.0.iter().map(|error| error.message.rsplit(": ").next().unwrap()).collect::<Vec<_>>();
        assert_eq!(found.join("; "), expected, "{text}");
    }

    #[test]
    fn ip_addresses_must_be_canonical() {
        const BAD: &str = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";
        for (text, expected) in [
            ("10.0.0.1", ""),
            ("::1", ""),
            ("2001:db8::1", ""),
            ("2001:DB8::1", "must be in canonical form (\"2001:db8::1\")"),
            ("::ffff:10.0.0.1", "must not be an IPv4-mapped IPv6 address"),
            ("010.0.0.1", "must not have leading 0s"),
            ("300.0.0.1", BAD),
            ("10.0.0", BAD),
            ("", BAD),
            ("localhost", BAD),
        ] {
            check(ip, text, expected);
        }
    }

    #[test]
    fn older_fields_accept_unambiguous_non_canonical_addresses() {
        let any_ip = |path: &Path, text: &str, errors: &mut FieldErrors| {
            ip_in_any_form(path, text, errors);
        };
        let any_cidr = |path: &Path, text: &str, errors: &mut FieldErrors| {
            cidr_in_any_form(path, text, errors);
        };
        check(any_ip, "2001:DB8::1", "");
        check(any_ip, "::ffff:10.0.0.1", "must not be an IPv4-mapped IPv6 address");
        check(any_cidr, "2001:DB8:0::/64", "");
        check(any_cidr, "2001:db8::1/64", "must not have bits set beyond the prefix length");
        assert_eq!(
            ip_warning(&Path::new("f"), "2001:DB8::1").as_deref(),
            Some("f: IPv6 address \"2001:DB8::1\" should be in RFC 5952 canonical format (\"2001:db8::1\")")
        );
        assert_eq!(
            cidr_warning(&Path::new("f"), "2001:DB8::/64").as_deref(),
            Some(
                "f: IPv6 CIDR value \"2001:DB8::/64\" should be in RFC 5952 canonical format (\"2001:db8::/64\")"
            )
        );
        for canonical in ["2001:db8::1", "10.0.0.1"] {
            assert_eq!(ip_warning(&Path::new("f"), canonical), None);
        }
        assert_eq!(cidr_warning(&Path::new("f"), "10.0.0.0/8"), None);
    }

    #[test]
    fn networks_with_host_bits_are_refused() {
        const BAD: &str = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";
        for (text, expected) in [
            ("10.0.0.0/8", ""),
            ("0.0.0.0/0", ""),
            ("::/0", ""),
            ("2001:db8::/64", ""),
            ("10.0.0.1/32", ""),
            ("10.0.0.1/8", "must not have bits set beyond the prefix length"),
            ("10.0.0.0/33", BAD),
            ("10.0.0.0", BAD),
            ("10.0.0.0/", BAD),
            ("10.0.0.0/+8", BAD),
            ("10.0.0.0/08", "must not have leading 0s in IP or prefix length"),
            ("010.0.0.0/8", "must not have leading 0s in IP or prefix length"),
            ("::ffff:10.0.0.0/104", "must not have an IPv4-mapped IPv6 address"),
            ("2001:DB8::/64", "must be in canonical form (\"2001:db8::/64\")"),
        ] {
            check(cidr, text, expected);
        }
    }
}
