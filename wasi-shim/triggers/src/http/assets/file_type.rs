//! Derives from a file's path its media type, and how long clients may cache it.

use http::HeaderValue;

/// The directories in which Next.js, SvelteKit and Astro put only files with a hash in their names.
const FINGERPRINTED_DIRS: [&str; 3] = ["/_next/static/", "/_app/immutable/", "/_astro/"];
/// The extensions of the files that bundlers write.
const BUNDLED: [&str; 6] = ["css", "js", "mjs", "wasm", "woff", "woff2"];
/// The length of Vite's hashes, and the shortest of other bundlers.
const HASH_LENGTH: usize = 8;

#[derive(Debug, Clone, Copy)]
pub struct FileType {
    media_type: &'static str,
    is_fingerprinted: bool,
}

impl FileType {
    pub const HTML: Self = Self { media_type: "text/html", is_fingerprinted: false };
    pub const TEXT: Self = Self { media_type: "text/plain", is_fingerprinted: false };

    pub fn of(path: &str) -> Self {
        let media_type = mime_guess::from_path(path).first_raw().unwrap_or("application/octet-stream");
        Self { media_type, is_fingerprinted: media_type != Self::HTML.media_type && is_fingerprinted(path) }
    }

    pub fn content_type(self) -> HeaderValue {
        if self.media_type.starts_with("text/") {
            let with_charset = [self.media_type, "; charset=utf-8"].concat();
            HeaderValue::try_from(with_charset).expect("media types are ASCII")
        } else {
            HeaderValue::from_static(self.media_type)
        }
    }

    pub fn cache_control(self) -> HeaderValue {
        HeaderValue::from_static(if self.is_fingerprinted {
            "max-age=31536000, immutable"
        } else {
            "no-cache"
        })
    }

    pub fn is_compressible(self) -> bool {
        let endings = ["json", "/xml", "+xml", "javascript", "/wasm", "/ttf", "/font-sfnt", "/x-icon"];
        self.media_type.starts_with("text/")
            || endings.into_iter().any(|ending| self.media_type.ends_with(ending))
    }
}

/// Whether a path clearly changes with its content. A wrong yes leaves clients with a stale file for a year, and a wrong no costs
/// them a conditional request. So a hash that could be a word or a date does not count.
fn is_fingerprinted(path: &str) -> bool {
    if FINGERPRINTED_DIRS.into_iter().any(|dir| path.starts_with(dir)) {
        return true;
    }
    let name = path.rsplit('/').next().unwrap_or_default();
    let Some((stem, extension)) = name.rsplit_once('.') else { return false };
    BUNDLED.contains(&extension) && stem.split(['.', '-']).any(is_hexadecimal_hash)
        || path.starts_with("/assets/") && ends_with_base64_hash(stem.as_bytes())
}

/// As webpack's, in `main.3f2a9c1b.js`.
fn is_hexadecimal_hash(word: &str) -> bool {
    word.len() >= HASH_LENGTH
        && word.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
        && changes_of_class(word.as_bytes()) >= 3
}

/// As Vite's, in `index-BxK3_a9Z.js`.
fn ends_with_base64_hash(stem: &[u8]) -> bool {
    let Some([b'-', hash @ ..]) = stem.last_chunk::<{ HASH_LENGTH + 1 }>() else { return false };
    hash.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte))
        && hash[1..].iter().any(u8::is_ascii_uppercase)
        && hash.iter().any(u8::is_ascii_lowercase)
        && changes_of_class(hash) >= 4
}

/// How often a text changes between digits, small letters and capitals. Other characters are skipped.
fn changes_of_class(text: &[u8]) -> usize {
    let alphanumeric = text.iter().filter(|byte| byte.is_ascii_alphanumeric());
    let classes = alphanumeric.map(|byte| (byte.is_ascii_digit(), byte.is_ascii_uppercase()));
    classes.clone().zip(classes.skip(1)).filter(|(class, next)| class != next).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clear_fingerprint_makes_a_file_immutable() {
        let is_immutable = |path: &str| FileType::of(path).cache_control() != "no-cache";
        for path in
            ["/assets/index-BxK3_a9Z.js", "/assets/a-C-x9Qw1e.png", "/js/main.3f2a9c1b.js", "/_astro/a.css"]
        {
            assert!(is_immutable(path), "{path}");
        }
        for path in [
            "/assets/logo-original.png",
            "/assets/Inter-SemiBold.woff2",
            "/assets/hero-1920x1080.png",
            "/assets/page-BxK3_a9Z.html",
            "/index-BxK3_a9Z.js",
            "/app-20260101.js",
            "/avatars/3f2a9c1b.png",
            "/assets/가나다라.js",
        ] {
            assert!(!is_immutable(path), "{path}");
        }
    }

    #[test]
    fn the_extension_decides_the_type_and_whether_compression_pays() {
        for (path, content_type, is_compressible) in [
            ("/a.HTML", "text/html; charset=utf-8", true),
            ("/a.js", "text/javascript; charset=utf-8", true),
            ("/a.svg", "image/svg+xml", true),
            ("/a.wasm", "application/wasm", true),
            ("/a.woff2", "font/woff2", false),
            ("/v1.html/a", "application/octet-stream", false),
        ] {
            let file_type = FileType::of(path);
            assert_eq!(file_type.content_type(), content_type);
            assert_eq!(file_type.is_compressible(), is_compressible, "{path}");
        }
    }
}
