//! Paths that a backend may read otherwise than the gateway: many decode `%61`, merge slashes and resolve dots.
//!
//! Backends get paths as clients wrote them. So a request is refused if the other reading could get past its route's checks.

/// Normalizes a path: merges repeated slashes, and percent-decodes letters, digits and `-._~/`. `None` if nothing
/// changes.
pub fn plain(path: &str) -> Option<String> {
    if !path.contains('%') && !path.contains("//") {
        return None;
    }
    let (mut plain, mut rest) = (String::with_capacity(path.len()), path.chars());
    while let Some(mut next) = rest.next() {
        if next == '%'
            && let Some(decoded) = rest.as_str().get(..2).and_then(decoded)
        {
            next = decoded;
            rest.nth(1);
        }
        if next != '/' || !plain.ends_with('/') {
            plain.push(next);
        }
    }
    (plain != path).then_some(plain)
}

/// The path as the most lenient servers read it: in any case, with `\` for `/`, and without the parameters after a `;`. `None`
/// if that is its [plain] form.
pub fn folded(path: &str) -> Option<String> {
    if !path.bytes().any(|byte| byte.is_ascii_uppercase() || b"%;\\".contains(&byte)) {
        return None;
    }
    let decoded = plain(path).unwrap_or_else(|| path.to_owned());
    Some(fold(&decoded)).filter(|folded| *folded != decoded)
}

/// The [folded] path that a parser of URLs finds in `//host/path`.
pub fn after_host(path: &str) -> Option<String> {
    let host = path.strip_prefix('/')?.strip_prefix(['/', '\\'])?.trim_start_matches(['/', '\\']);
    let rest = &host[host.find(['/', '\\']).unwrap_or(host.len())..];
    Some(fold(plain(rest).as_deref().unwrap_or(rest)))
}

fn fold(decoded: &str) -> String {
    let lower = decoded.to_ascii_lowercase().replace("%5c", "/").replace("%3b", ";");
    let mut segments = Vec::new();
    for segment in lower.split(['/', '\\']).filter_map(|segment| segment.split(';').next()) {
        match segment {
            "" | "." => {}
            ".." => _ = segments.pop(),
            name => segments.push(name),
        }
    }
    format!("/{}", segments.join("/"))
}

fn decoded(digits: &str) -> Option<char> {
    let letter = char::from(u8::from_str_radix(digits, 16).ok()?);
    (letter.is_ascii_alphanumeric() || "-._~/".contains(letter)).then_some(letter)
}

/// Whether the path may escape its directory: `/public/../private`. Clients resolve such paths themselves. Java's
/// servers ignore what follows a `;` in a segment.
pub fn has_dot_elements(path: &str) -> bool {
    let is_dots = |element: &str| matches!(element.split(';').next(), Some("." | ".."));
    path.contains(['.', '%']) && plain(path).as_deref().unwrap_or(path).split('/').any(is_dots)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_are_decoded_once_and_slashes_merged() {
        assert_eq!(plain("//%61dmin%2f/x").as_deref(), Some("/admin/x"));
        assert_eq!(["/a/b", "/%2561", "/caf%C3%A9", "/100%", "/%é"].map(plain), [const { None }; 5]);
    }

    #[test]
    fn each_lenient_reading_of_a_path_is_folded() {
        for path in [
            "/Admin/x",
            "/%41dmin/x",
            "/admin;a=b/x",
            "/;/admin/x",
            "/admin\\x",
            "/admin%5Cx",
            "/a/..\\admin/x",
            "/a\\%2E.\\admin/x",
        ] {
            assert_eq!(folded(path).as_deref(), Some("/admin/x"), "{path}");
        }
        assert_eq!([folded("/admin/x"), after_host("/a/admin/x")], [None, None]);
        for path in ["//host/admin/x", "/\\/host\\%41dmin/x"] {
            assert_eq!(after_host(path).as_deref(), Some("/admin/x"), "{path}");
        }
    }

    #[test]
    fn dots_are_found_in_every_spelling() {
        for path in ["/a/../b", "/a/.", "/a/%2e%2E/b", "/a/..%2fb", "/a/..;x/b"] {
            assert!(has_dot_elements(path), "{path}");
        }
        assert!(!has_dot_elements("/.well-known/a..b/..."));
    }
}
