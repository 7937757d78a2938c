//! Durations as `kubectl` and the API write them.
//!
//! Specification: <https://pkg.go.dev/time#ParseDuration>

use std::time::Duration;

use k8s_openapi::jiff::SignedDuration;

/// A number of seconds from an object or a request, as a duration that is safe to add to the present time. Negative
/// numbers become zero, and the result is at most 68 years.
pub fn from_seconds(seconds: i64) -> Duration {
    Duration::from_secs(seconds.clamp(0, i64::from(i32::MAX)).unsigned_abs())
}

/// A duration in at most two units, less precise the longer it is: `5s`, `3m12s`, `5h20m`, `4d`, `2y10d`.
pub fn human(duration: SignedDuration) -> String {
    let seconds = duration.as_secs();
    if seconds < -1 {
        return "<invalid>".into();
    }
    let seconds = seconds.max(0);
    let (minutes, hours, days) = (seconds / 60, seconds / 3600, seconds / 86_400);
    let two = |major: i64, unit: &str, minor: i64, minor_unit: &str| {
        if minor == 0 { format!("{major}{unit}") } else { format!("{major}{unit}{minor}{minor_unit}") }
    };
    match seconds {
        0..120 => format!("{seconds}s"),
        120..600 => two(minutes, "m", seconds % 60, "s"),
        600..10_800 => format!("{minutes}m"),
        10_800..28_800 => two(hours, "h", minutes % 60, "m"),
        28_800..172_800 => format!("{hours}h"),
        172_800..691_200 => two(days, "d", hours % 24, "h"),
        691_200..63_072_000 => format!("{days}d"),
        63_072_000..252_288_000 => two(days / 365, "y", days % 365, "d"),
        _ => format!("{}y", days / 365),
    }
}

/// A duration in Go's format, which the API uses: `10s`, `1m20s`, `15.012s`, `250ms`.
pub fn go(duration: SignedDuration) -> String {
    let sign = if duration.is_negative() { "-" } else { "" };
    let nanos = duration.as_nanos().unsigned_abs();
    if nanos == 0 {
        return "0s".into();
    }
    if nanos < 1_000_000_000 {
        let (unit, name) = match nanos {
            0..1_000 => (1, "ns"),
            1_000..1_000_000 => (1_000, "µs"),
            _ => (1_000_000, "ms"),
        };
        return format!("{sign}{}{name}", decimal(nanos, unit));
    }
    let (minutes, rest) = (nanos / 60_000_000_000, nanos % 60_000_000_000);
    let seconds = decimal(rest, 1_000_000_000);
    match (minutes / 60, minutes % 60) {
        (0, 0) => format!("{sign}{seconds}s"),
        (0, minutes) => format!("{sign}{minutes}m{seconds}s"),
        (hours, minutes) => format!("{sign}{hours}h{minutes}m{seconds}s"),
    }
}

/// Why a text is not a valid duration, in Go's words.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    #[error("time: invalid duration {0:?}")]
    Invalid(String),
    #[error("time: missing unit in duration {0:?}")]
    NoUnit(String),
    #[error("time: unknown unit {unit:?} in duration {text:?}")]
    UnknownUnit { unit: String, text: String },
}

/// Parses a duration in Go's format: `1h30m`, `-1.5s`, `0`.
///
/// # Errors
/// If the text is not a duration, a unit is missing or unknown, or the duration exceeds 292 years.
pub fn parse_go(text: &str) -> Result<SignedDuration, DurationError> {
    let invalid = || DurationError::Invalid(text.to_owned());
    let (is_negative, mut rest) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    if rest == "0" {
        return Ok(SignedDuration::ZERO);
    }
    if rest.is_empty() {
        return Err(invalid());
    }
    let mut nanos: u64 = 0;
    while !rest.is_empty() {
        let is_digit = |byte: &u8| byte.is_ascii_digit();
        let whole = rest.bytes().take_while(is_digit).count();
        let fraction =
            rest[whole..].strip_prefix('.').map_or(0, |rest| rest.bytes().take_while(is_digit).count());
        let has_point = rest[whole..].starts_with('.');
        if whole + fraction == 0 {
            return Err(invalid());
        }
        let (amount, after) = rest.split_at(whole + fraction + usize::from(has_point));
        let length = after.find(|c: char| c == '.' || c.is_ascii_digit()).unwrap_or(after.len());
        let (unit, after) = after.split_at(length);
        let factor = match unit {
            "ns" => 1,
            "us" | "µs" | "μs" => 1_000,
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" => 60_000_000_000,
            "h" => 3_600_000_000_000,
            "" => return Err(DurationError::NoUnit(text.to_owned())),
            _ => return Err(DurationError::UnknownUnit { unit: unit.to_owned(), text: text.to_owned() }),
        };
        let part = nanoseconds(&amount[..whole], &amount[amount.len() - fraction..], factor);
        nanos = part.and_then(|part| nanos.checked_add(part)).ok_or_else(invalid)?;
        rest = after;
    }
    let nanos = i64::try_from(nanos).map_err(|_| invalid())?;
    Ok(SignedDuration::from_nanos(if is_negative { -nanos } else { nanos }))
}

/// Converts `whole.fraction` units of `factor` nanoseconds each. Fractions of a nanosecond are cut off.
fn nanoseconds(whole: &str, fraction: &str, factor: u64) -> Option<u64> {
    let whole: u64 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
    // An hour has 13 digits in nanoseconds, so later digits of the fraction make no difference.
    let digits = &fraction[..fraction.len().min(18)];
    let part: u128 = if digits.is_empty() { 0 } else { digits.parse().ok()? };
    let part = part * u128::from(factor) / 10_u128.pow(digits.len() as u32);
    whole.checked_mul(factor)?.checked_add(u64::try_from(part).ok()?)
}

/// `value / unit` as an exact decimal number. `unit` is a power of ten.
fn decimal(value: u128, unit: u128) -> String {
    let (whole, fraction) = (value / unit, value % unit);
    if fraction == 0 {
        return whole.to_string();
    }
    let digits = unit.ilog10() as usize;
    format!("{whole}.{}", format!("{fraction:0digits$}").trim_end_matches('0'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_seconds_can_be_added_to_the_present_time() {
        let seconds = [i64::MIN, 0, 30, i64::MAX].map(|seconds| from_seconds(seconds).as_secs());
        assert_eq!(seconds, [0, 0, 30, 2_147_483_647]);
    }

    #[test]
    fn durations_are_written_as_go_writes_them() {
        for (nanos, expected) in [
            (0, "0s"),
            (1, "1ns"),
            (1_500, "1.5µs"),
            (250_000_000, "250ms"),
            (1_000_000_000, "1s"),
            (15_012_000_000, "15.012s"),
            (80_000_000_000, "1m20s"),
            (300_000_000_000, "5m0s"),
            (3_600_500_000_000, "1h0m0.5s"),
            (-1_500_000_000, "-1.5s"),
        ] {
            assert_eq!(go(SignedDuration::from_nanos(nanos)), expected);
        }
    }

    #[test]
    fn durations_are_parsed_and_refused_as_by_go() {
        for (text, nanos) in [
            ("0", 0),
            ("1h30m", 5_400_000_000_000),
            ("-1.5s", -1_500_000_000),
            ("+.5ms", 500_000),
            ("1.µs", 1_000),
            ("1h0m0.5s", 3_600_500_000_000),
            ("0.1234567891234567891234s", 123_456_789),
        ] {
            assert_eq!(parse_go(text), Ok(SignedDuration::from_nanos(nanos)), "{text}");
        }
        for (text, why) in [
            ("", "time: invalid duration \"\""),
            ("abc", "time: invalid duration \"abc\""),
            ("-", "time: invalid duration \"-\""),
            (".s", "time: invalid duration \".s\""),
            ("30", "time: missing unit in duration \"30\""),
            ("3x", "time: unknown unit \"x\" in duration \"3x\""),
            ("3d4h", "time: unknown unit \"d\" in duration \"3d4h\""),
            ("9999999h", "time: invalid duration \"9999999h\""),
        ] {
            assert_eq!(parse_go(text).expect_err("none").to_string(), why);
        }
    }
}
