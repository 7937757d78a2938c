//! The paths and the header that only the deliveries of Queues may have.

use http::HeaderName;

/// The header with a delivery's token. Gateways and wasi:http containers remove it from all other requests.
pub const DELIVERY_TOKEN: HeaderName = HeaderName::from_static("naru-delivery-token");

const RESERVED: &[u8] = b".naru";

/// Whether any router could take `.naru` for the first segment of this path. Takes linear time.
///
/// Routers differ in what they decode and resolve, and in which order. So this errs on the side of refusing: `/a/b/../.naru`
/// is reserved, too.
pub fn is_reserved_path(path: &str) -> bool {
    let may_begin_name =
        |pair: &[u8]| pair[0] == b'%' || pair[0] == b'.' && pair[1].eq_ignore_ascii_case(&b'n');
    if !path.as_bytes().windows(2).any(may_begin_name) {
        return false;
    }
    let path = decoded(path);
    // A parser of URLs reads `//host/path` as a host and a path.
    let (mut named, mut may_skip) = (0_usize, usize::from(path.starts_with(b"//")));
    for segment in path.split(|byte| *byte == b'/') {
        // Java's servers ignore what follows a `;`.
        match segment.split(|byte| b";?#".contains(byte)).next().unwrap_or_default() {
            b"" | b"." => {}
            b".." => may_skip = usize::MAX,
            name if named <= may_skip && name.eq_ignore_ascii_case(RESERVED) => return true,
            _ => named += 1,
        }
    }
    false
}

/// Percent-decodes until nothing is left to decode. Turns backslashes into slashes, and drops spaces and control characters.
fn decoded(path: &str) -> Vec<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let mut decoded = Vec::with_capacity(path.len());
    for mut byte in path.bytes() {
        while let [.., b'%', high] = decoded[..]
            && let Some((high, low)) = digit(high).zip(digit(byte))
        {
            decoded.truncate(decoded.len() - 2);
            byte = (high * 16 + low) as u8;
        }
        if byte > b' ' {
            decoded.push(if byte == b'\\' { b'/' } else { byte });
        }
    }
    decoded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserved_segment_is_found_in_every_spelling() {
        for path in [
            "/.naru",
            "/.naru/queues/mail",
            ".naru/queues/mail",
            "/.NaRu/x",
            "/%2enaru/x",
            "/%2E%6e%61%72%75/x",
            "/.naru%2fx",
            "/%2f.naru/x",
            "/%252enaru/x",
            "/%25%32%65naru/x",
            "/%2%65naru/x",
            "///.naru/x",
            "/./.naru/x",
            "/x/../.naru/x",
            "/x/%2e%2e/.naru/x",
            "/a%2fb/../.naru/x",
            "/x/..;/.naru/x",
            "/.naru/../x",
            "/\\.naru\\x",
            "/%5c.naru%5cx",
            "//host/.naru/x",
            "/\\host/.naru/x",
            "/.naru;a=b/x",
            "/;/.naru/x",
            "/.na%09ru/x",
            "/.naru%00/x",
            "/.naru%3f",
        ] {
            assert!(is_reserved_path(path), "{path}");
        }
    }

    #[test]
    fn other_paths_are_left_to_the_application() {
        for path in [
            "",
            "*",
            "/",
            "/naru/x",
            "/.narus",
            "/a.naru",
            "/.naru.txt",
            "/files/.naru/x",
            "/files/%2enaru",
            "//a/b/.naru",
            "/.well-known/spin/health",
            "/100%",
            "/%zz/%é/caf%C3%A9",
        ] {
            assert!(!is_reserved_path(path), "{path}");
        }
    }
}
