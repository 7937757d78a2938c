//! Numbers as text, in Go's notation.

/// Superscript digits for exponents.
const RAISED: [char; 10] = ['⁰', '¹', '²', '³', '⁴', '⁵', '⁶', '⁷', '⁸', '⁹'];

/// The shortest string that parses back to `number`: `1.5`, `1e+06`.
pub fn shortest(number: f64) -> String {
    if number.is_nan() {
        return "NaN".into();
    }
    if number.is_infinite() {
        return if number > 0.0 { "+Inf" } else { "-Inf" }.into();
    }
    let written = format!("{number:e}");
    let (digits, exponent) = written.split_once('e').unwrap_or((&written, "0"));
    match exponent.parse::<i32>().unwrap_or_default() {
        -4..6 => number.to_string(),
        exponent => {
            let sign = if exponent < 0 { '-' } else { '+' };
            format!("{digits}e{sign}{:02}", exponent.abs())
        }
    }
}

/// Formats a number with `precision` decimal places and thousands separators: `1,234.50`.
pub fn fixed(number: f64, precision: usize) -> String {
    if let Some(name) = without_digits(number) {
        return name.into();
    }
    let written = format!("{:.precision$}", number.abs());
    let (whole, fraction) = written.split_at(written.find('.').unwrap_or(written.len()));
    let mut text = String::from(sign(number));
    for (index, digit) in whole.chars().enumerate() {
        if index > 0 && (whole.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text + fraction
}

/// `1.052033 × 10⁰³`, padded with spaces on the left to `width` characters.
pub fn scientific(number: f64, width: usize) -> String {
    let text = without_digits(number).map_or_else(|| raised(number), Into::into);
    format!("{text:>width$}")
}

fn raised(number: f64) -> String {
    let written = format!("{:.6e}", number.abs());
    let (digits, exponent) = written.split_once('e').unwrap_or((&written, "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();
    let below = if exponent < 0 { "\u{207b}" } else { "" };
    let exponent: String =
        format!("{:02}", exponent.abs()).bytes().map(|digit| RAISED[usize::from(digit - b'0')]).collect();
    format!("{}{digits}\u{202f}×\u{202f}10{below}{exponent}", sign(number))
}

fn sign(number: f64) -> &'static str {
    if number < 0.0 { "-" } else { "" }
}

fn without_digits(number: f64) -> Option<&'static str> {
    if number.is_nan() {
        return Some("NaN");
    }
    number.is_infinite().then_some(if number > 0.0 { "∞" } else { "-∞" })
}

/// Parses a floating-point number; `None` if the text is invalid or the number overflows.
pub fn parse_double(text: &str) -> Option<f64> {
    let number: f64 = text.parse().ok()?;
    let has_digits = text.contains(|character: char| character.is_ascii_digit());
    (number.is_finite() || !has_digits).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floats_have_exponents_from_a_million_on() {
        for (number, text) in [
            (0.0, "0"),
            (-0.5, "-0.5"),
            (100_000.0, "100000"),
            (1_000_000.0, "1e+06"),
            (1_234_567.5, "1.2345675e+06"),
            (0.0001, "0.0001"),
            (0.000_000_002, "2e-09"),
            (1e100, "1e+100"),
            (f64::INFINITY, "+Inf"),
            (f64::NAN, "NaN"),
        ] {
            assert_eq!(shortest(number), text);
        }
    }

    #[test]
    fn formatted_numbers_have_thousands_separators() {
        for (number, precision, text) in [
            (1.2345, 3, "1.234"),
            (-1_234_567.891, 2, "-1,234,567.89"),
            (999.0, 0, "999"),
            (1000.0, 0, "1,000"),
            (f64::NEG_INFINITY, 1, "-∞"),
        ] {
            assert_eq!(fixed(number, precision), text);
        }
        assert_eq!(scientific(1_052.032_911_275, 6), "1.052033\u{202f}×\u{202f}10⁰³");
        assert_eq!(scientific(-0.002, 20), "   -2.000000\u{202f}×\u{202f}10⁻⁰³");
        assert_eq!(parse_double("1e999"), None);
        assert_eq!(parse_double("-Inf"), Some(f64::NEG_INFINITY));
    }
}
