//! The string formats that are validated. Unknown formats are only documentation.

use std::{net::Ipv6Addr, sync::LazyLock};

use base64::{
    Engine as _, alphabet,
    engine::{GeneralPurpose, general_purpose::PAD},
};
use k8s_openapi::jiff::{SignedDuration, civil::Date};
use naru_model::validation::{names, network::parse_cidr};
use regex::Regex;

macro_rules! patterns {
    ($($name:ident = $text:expr;)*) => {
        $(static $name: LazyLock<Regex> = LazyLock::new(|| Regex::new($text).expect("a constant pattern"));)*
    };
}

patterns! {
    OBJECT_ID = "^[0-9a-fA-F]{24}$";
    HOSTNAME = r"^([a-zA-Z0-9\p{S}\p{L}]((-?[a-zA-Z0-9\p{S}\p{L}]{0,62})?)|([a-zA-Z0-9\p{S}\p{L}](([a-zA-Z0-9-\p{S}\p{L}]{0,61}[a-zA-Z0-9\p{S}\p{L}])?)(\.)){1,}([a-zA-Z\p{L}]){2,63})$";
    EMAIL = r#"^\s*((".+"|[^@\s<>]+)@[^@\s<>]+(\s+\(.*\))?|(".*"\s*|[^@<>]*)<(".+"|[^@\s<>]+)@[^@\s<>]+>)\s*$"#;
    UUID = "^(?i)[0-9a-f]{8}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{12}$";
    UUID3 = "^(?i)[0-9a-f]{8}-?[0-9a-f]{4}-?3[0-9a-f]{3}-?[0-9a-f]{4}-?[0-9a-f]{12}$";
    UUID4 = "^(?i)[0-9a-f]{8}-?[0-9a-f]{4}-?4[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}$";
    UUID5 = "^(?i)[0-9a-f]{8}-?[0-9a-f]{4}-?5[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}$";
    MAC = r"^(?i)([0-9a-f]{2}[:-]){5}[0-9a-f]{2}$|^([0-9a-f]{2}[:-]){7}[0-9a-f]{2}$|^([0-9a-f]{4}\.){2}[0-9a-f]{4}$";
    HEX_COLOR = "^#?([0-9a-fA-F]{3}|[0-9a-fA-F]{6})$";
    RGB_COLOR = r"^rgb\(\s*(\d{1,2}|1\d\d|2[0-4]\d|25[0-5])\s*,\s*(\d{1,2}|1\d\d|2[0-4]\d|25[0-5])\s*,\s*(\d{1,2}|1\d\d|2[0-4]\d|25[0-5])\s*\)$";
    SSN = r"^\d{3}[- ]?\d{2}[- ]?\d{4}$";
    DIGITS = r"^[0-9]+$";
    DURATION_PART = r"([0-9]+)\s*([A-Za-zµ]+)";
    TIME = r"^[Tt]([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9]([.,][0-9]+)?([Zz]|[+-][0-9]{2}:[0-9]{2})$";
    URI = r"^([a-zA-Z][a-zA-Z0-9+.-]*:.*|/.*)$";
}

/// Whether `text` is valid for `format`. Every text is valid for unknown formats.
pub fn fits(format: &str, text: &str) -> bool {
    match format {
        "bsonobjectid" => OBJECT_ID.is_match(text),
        "byte" => decode_base64(text).is_some(),
        "cidr" => is_cidr(text),
        "creditcard" => passes_luhn(text),
        "date" => is_date(text),
        "date-time" | "datetime" => {
            text.split_at_checked(10).is_some_and(|(date, time)| is_date(date) && TIME.is_match(time))
        }
        "duration" => parse_duration(text).is_some(),
        "email" => EMAIL.is_match(text),
        "hexcolor" => HEX_COLOR.is_match(text),
        "hostname" => text.len() <= 255 && HOSTNAME.is_match(text),
        "ipv4" => is_ipv4(text) || (text.contains('.') && text.parse::<Ipv6Addr>().is_ok()),
        "ipv6" => text.parse::<Ipv6Addr>().is_ok(),
        "isbn" => is_isbn10(text) || is_isbn13(text),
        "isbn10" => is_isbn10(text),
        "isbn13" => is_isbn13(text),
        "k8s-long-name" => names::is_dns1123_subdomain(text),
        "k8s-short-name" => names::is_dns1123_label(text),
        "mac" => MAC.is_match(text),
        "rgbcolor" => RGB_COLOR.is_match(text),
        "ssn" => SSN.is_match(text),
        "uri" => {
            URI.is_match(text) && !text.chars().any(|character| character.is_control() || character == ' ')
        }
        "uuid" => UUID.is_match(text),
        "uuid3" => UUID3.is_match(text),
        "uuid4" => UUID4.is_match(text),
        "uuid5" => UUID5.is_match(text),
        _ => true,
    }
}

fn is_date(text: &str) -> bool {
    text.len() == 10 && text.parse::<Date>().is_ok()
}

/// Unlike the addresses of built-in kinds, those of custom resources may have leading zeros.
fn is_ipv4(text: &str) -> bool {
    text.split('.').count() == 4
        && text.split('.').all(|part| DIGITS.is_match(part) && part.parse::<u8>().is_ok())
}

fn is_cidr(text: &str) -> bool {
    match text.split_once('/') {
        Some((address, length)) if is_ipv4(address) => parse_cidr(&format!("0.0.0.0/{length}")).is_some(),
        _ => parse_cidr(text).is_some(),
    }
}

/// Parses a string of the format `duration`: Go's notation, or else the sum of all whole numbers that have a unit,
/// as in `1d12h` and `2 weeks`. As in Kubernetes, the text between them is ignored.
pub fn parse_duration(text: &str) -> Option<SignedDuration> {
    /// Each unit's abbreviations, the beginning of its name, and its length.
    const UNITS: [(&[&str], &str, SignedDuration); 8] = [
        (&["ns"], "nano", SignedDuration::from_nanos(1)),
        (&["us", "µs"], "micro", SignedDuration::from_micros(1)),
        (&["ms"], "milli", SignedDuration::from_millis(1)),
        (&["s"], "sec", SignedDuration::from_secs(1)),
        (&["m"], "min", SignedDuration::from_mins(1)),
        (&["h", "hr"], "hour", SignedDuration::from_hours(1)),
        (&["d"], "day", SignedDuration::from_hours(24)),
        (&["w", "wk"], "week", SignedDuration::from_hours(7 * 24)),
    ];
    if let Ok(duration) = naru_model::duration::parse_go(text) {
        return Some(duration);
    }
    let mut total: Option<i64> = None;
    for part in DURATION_PART.captures_iter(text) {
        let (count, name) = (part[1].parse::<i64>().ok()?, part[2].to_ascii_lowercase());
        let unit =
            UNITS.iter().find(|(short, long, _)| short.contains(&name.as_str()) || name.starts_with(*long));
        if let Some((_, _, unit)) = unit {
            let nanoseconds = count.checked_mul(i64::try_from(unit.as_nanos()).ok()?)?;
            total = Some(total.unwrap_or(0).checked_add(nanoseconds)?);
        }
    }
    total.map(SignedDuration::from_nanos)
}

fn digits(text: &str) -> Vec<u32> {
    text.chars().filter_map(|character| character.to_digit(10)).collect()
}

fn plain(text: &str) -> String {
    text.chars().filter(|character| !matches!(character, '-' | ' ')).collect()
}

fn passes_luhn(text: &str) -> bool {
    let text = plain(text);
    if !(12..=19).contains(&text.len()) || !DIGITS.is_match(&text) {
        return false;
    }
    let doubled = |digit: u32| if digit > 4 { 2 * digit - 9 } else { 2 * digit };
    let sum: u32 = digits(&text)
        .into_iter()
        .rev()
        .enumerate()
        .map(|(index, digit)| if index % 2 == 1 { doubled(digit) } else { digit })
        .sum();
    sum.is_multiple_of(10)
}

fn is_isbn10(text: &str) -> bool {
    let text = plain(text);
    let (Some(body), Some(last)) = (text.get(..9), text.get(9..)) else { return false };
    let check = match last {
        "X" | "x" => 10,
        digit => match digit.parse::<u32>() {
            Ok(digit) if digit < 10 => digit,
            _ => return false,
        },
    };
    let sum: u32 = digits(body).into_iter().zip(1..).map(|(digit, weight)| digit * weight).sum();
    DIGITS.is_match(body) && (sum + 10 * check).is_multiple_of(11)
}

fn is_isbn13(text: &str) -> bool {
    let text = plain(text);
    let weigh = |(index, digit): (usize, u32)| if index % 2 == 0 { digit } else { 3 * digit };
    text.len() == 13
        && DIGITS.is_match(&text)
        && digits(&text).into_iter().enumerate().map(weigh).sum::<u32>().is_multiple_of(10)
}

/// Decodes a string of the format `byte`. As in Go, the spare bits of the last symbol may be set.
pub fn decode_base64(text: &str) -> Option<Vec<u8>> {
    static BASE64: GeneralPurpose =
        GeneralPurpose::new(&alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));
    BASE64.decode(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_string_format_accepts_valid_and_rejects_invalid_text() {
        for (format, right, wrong) in [
            ("date-time", "2026-11-21T14:15:00Z", "yesterday"),
            ("date-time", "9999-12-31T23:59:59Z", "2024-01-01T00:00:00"),
            ("date-time", "2024-01-01t00:00:00.5+09:00", "2024-01-01T23:59:60Z"),
            ("date-time", "0000-01-01T00:00:00z", "2024-02-30T00:00:00Z"),
            ("duration", "P1D", "1 year"),
            ("duration", "0", "99999999999999999999s"),
            ("ipv4", "010.0.0.1", "+1.2.3.4"),
            ("ipv4", "::ffff:1.2.3.4", "::1"),
            ("cidr", "010.0.0.0/08", "10.0.0.0/+8"),
            ("email", "A <a@b.c>", "A B a@b"),
            ("email", r#""a b"@c.d (e)"#, "a@b,c@d"),
            ("date", "2026-11-21", "2026-13-01"),
            ("duration", "1h30m", "soon"),
            ("ipv4", "10.0.0.1", "10.0.0.256"),
            ("ipv6", "::1", "10.0.0.1"),
            ("cidr", "10.0.0.0/8", "10.0.0.0/33"),
            ("email", "a@b.example", "ab.example"),
            ("hostname", "a.example", "a_b"),
            ("uri", "https://a.example/x", "not a uri"),
            ("uuid", "123e4567-e89b-12d3-a456-426614174000", "123"),
            ("byte", "aGk=", "%%"),
            ("byte", "aGl=", "aGk"),
            ("isbn10", "0-306-40615-2", "0-306-40615-3"),
            ("isbn13", "978-3-16-148410-0", "978-3-16-148410-1"),
            ("creditcard", "4111 1111 1111 1111", "4111 1111 1111 1112"),
            ("mac", "01:23:45:67:89:ab", "01:23"),
            ("k8s-short-name", "web", "Web"),
        ] {
            assert!(fits(format, right), "{format}: {right}");
            assert!(!fits(format, wrong), "{format}: {wrong}");
        }
        assert!(fits("made-up", "anything"));
    }

    #[test]
    fn durations_of_schemas_may_have_days_and_names_of_units() {
        for (text, seconds) in
            [("-1h30m", -5400), ("1d12h", 129_600), ("1 hr 2 Minutes", 3720), ("1wk", 604_800)]
        {
            assert_eq!(parse_duration(text), Some(SignedDuration::from_secs(seconds)), "{text}");
        }
    }
}
