//! Recognizes the lines in which servers log a health check that has passed. A doubtful line is not one.
//!
//! Such a line has a GET of the health path, and either the status 200 or 204, or no status and nothing after the path. A word such as
//! `error` or `failed` keeps it in the log.

/// Whether `line` is an access log's entry for a successful GET of `path`.
pub fn is_passed_check(line: &str, path: &str) -> bool {
    // Visitors request the root, too, so only the user agent identifies a check of it.
    if !line.contains(path) || (path == "/" && !line.contains("kube-probe/")) {
        return false;
    }
    let words =
        line.split(|character: char| character.is_whitespace() || "\"',=?|[]{}()\x1b".contains(character));
    let words: Vec<_> = words
        .map(|word| without_color(word).trim_start_matches(':'))
        .filter(|word| !word.is_empty())
        .collect();
    // Only the first path is the request's. A client can put others into its query and headers.
    let Some(position) = words.iter().position(|word| word.starts_with('/')) else { return false };
    let (before, after) = (&words[..position], &words[position + 1..]);
    let is_alarming = |word: &&str| {
        let word = word.to_ascii_lowercase();
        ["err", "fail", "warn", "exception", "panic"].iter().any(|stem| word.contains(stem))
    };
    if words[position] != path || !words.contains(&"GET") || words.iter().any(is_alarming) {
        return false;
    }
    let status = after
        .iter()
        .chain(before)
        .find_map(|word| word.parse().ok().filter(|status: &u16| (100..600).contains(status)));
    status.map_or(after.is_empty(), |status| matches!(status, 200 | 204))
}

/// Removes the rest of an ANSI color sequence, such as `32m`, from the start of a word.
fn without_color(word: &str) -> &str {
    let rest = word.trim_start_matches(|character: char| character.is_ascii_digit() || character == ';');
    rest.strip_prefix('m').filter(|_| rest.len() < word.len()).unwrap_or(word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_checks_that_have_passed_are_recognized() {
        for line in [
            r#"10.0.0.1 - - [01/Jan/2027:10:00:00 +0000] "GET /up HTTP/1.1" 200 512 "-" "kube-probe/1.37""#,
            r#"INFO:     10.0.0.1:4242 - "GET /up HTTP/1.1" 200 OK"#,
            r#"{"status":204,"method":"GET","path":"/up"}"#,
            "\x1b[0mGET /up \x1b[32m200\x1b[0m 0.4 ms - 2",
            "2027/01/01 10:00:00 GET /up",
        ] {
            assert!(is_passed_check(line, "/up"), "{line}");
        }
        for line in [
            r#""GET /up HTTP/1.1" 503 200"#,
            r#""GET /upload HTTP/1.1" 200 2 "/up" "kube-probe/1.37""#,
            "POST /up 200",
            "GET /up has no database",
            "GET /up failed after 200 ms",
        ] {
            assert!(!is_passed_check(line, "/up"), "{line}");
        }
        assert!(is_passed_check("GET / 200 kube-probe/1.37", "/") && !is_passed_check("GET / 200", "/"));
    }
}
