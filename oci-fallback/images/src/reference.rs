//! Resolves image names as users write them.
//!
//! Imported Wasm files have plain names (`hello`, `hello:v1`), images from registries have normalized names
//! (`docker.io/library/x:latest`). Both are found with or without `:latest`.

use naru_image_name::ImageName;
use oci_spec::distribution::Reference;

use crate::{PullError, record::is_digest};

/// The names under which the image may be stored, in the order to try them.
pub(crate) fn candidates(name: &str) -> Vec<String> {
    let mut candidates = vec![name.to_owned()];
    let ImageName { tag, digest, .. } = ImageName::split(name);
    match name.strip_suffix(":latest") {
        Some(bare) => candidates.push(bare.to_owned()),
        None if tag.is_none() && digest.is_none() => candidates.push(format!("{name}:latest")),
        None => {}
    }
    if let Ok(reference) = normalize(name) {
        candidates.push(reference.whole());
    }
    candidates
}

/// The digest in a reference: `sha256:…`, `name@sha256:…`, or the hexadecimal digits of an image id.
pub(crate) fn digest_of(reference: &str) -> Option<String> {
    let digest = reference.rsplit_once('@').map_or(reference, |(_, digest)| digest);
    if is_digest(digest) {
        return Some(digest.to_owned());
    }
    let long = format!("sha256:{digest}");
    is_digest(&long).then_some(long)
}

/// Whether two image names are equal, ignoring tag and digest.
pub(crate) fn is_same_repository(one: &str, other: &str) -> bool {
    let (Ok(one), Ok(other)) = (normalize(one), normalize(other)) else { return false };
    (one.registry(), one.repository()) == (other.registry(), other.repository())
}

/// Rejects a name that is pinned to a digest other than `digest`. The API server checks this too, but it does not read
/// archives, so it has to trust the client about their digests.
pub(crate) fn check_pin(name: &str, digest: &str) -> Result<(), PullError> {
    if naru_image_name::fits_digest(name, digest) {
        return Ok(());
    }
    let reason = format!("its digest is {digest}, not the one in this name: use that digest, or a tag");
    Err(PullError::Invalid { image: name.to_owned(), reason })
}

pub(crate) fn parse(name: &str) -> Result<Reference, PullError> {
    normalize(name).map_err(|error| PullError::InvalidName(name.to_owned(), error.to_string()))
}

/// Parses a name, and adds the default registry and tag.
fn normalize(text: &str) -> Result<Reference, &'static str> {
    let name = ImageName::parse(text)?;
    let (registry, repository) = name.location();
    let (registry, repository) = (registry.to_owned(), repository.into_owned());
    Ok(match (name.tag, name.digest) {
        (tag, None) => Reference::with_tag(registry, repository, tag.unwrap_or("latest").into()),
        (None, Some(digest)) => Reference::with_digest(registry, repository, digest.into()),
        (Some(tag), Some(digest)) => {
            Reference::with_tag_and_digest(registry, repository, tag.into(), digest.into())
        }
    })
}

/// Whether the registry has a loopback address. Such registries use plain HTTP, as in other container tools.
pub(crate) fn is_loopback(registry: &str) -> bool {
    let host = registry.rsplit_once(':').map_or(registry, |(host, _)| host);
    host == "localhost" || host.parse::<std::net::Ipv4Addr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latest_is_what_a_name_without_tag_means() {
        assert_eq!(candidates("hello"), ["hello", "hello:latest", "docker.io/library/hello:latest"]);
        assert_eq!(candidates("hello:latest"), ["hello:latest", "hello", "docker.io/library/hello:latest"]);
        assert_eq!(candidates("hello:v1"), ["hello:v1", "docker.io/library/hello:v1"]);
        assert_eq!(candidates("localhost:5000/x")[1], "localhost:5000/x:latest");
    }

    #[test]
    fn names_mean_what_they_mean_to_the_oci_library() {
        let (digest, long) = (format!("@sha256:{}", "a1".repeat(32)), "x".repeat(128));
        let pieces = [
            "",
            "a",
            "5",
            ".",
            "_",
            "-",
            "/",
            ":",
            "@",
            " ",
            "localhost",
            "docker.io/",
            "index.",
            &digest,
            &long,
        ];
        let mut names = vec![String::new()];
        for _ in 0..4 {
            names = names.iter().flat_map(|name| pieces.map(|piece| format!("{name}{piece}"))).collect();
        }
        let longer = [
            "Example.com:5000/a__b/c---d:V_1.x",
            "a___b",
            "a._b",
            "a.io/B",
            "a.io/../b",
            "a:1:2/b",
            "a-.io/b",
        ];
        names.extend(longer.into_iter().flat_map(|name| [name.to_owned(), format!("{name}{digest}")]));
        for name in names {
            assert_eq!(normalize(&name).ok(), name.parse().ok(), "{name}");
        }
    }

    #[test]
    fn names_that_no_registry_accepts_are_refused() {
        for name in ["web:größer", "Team/web"] {
            assert!(normalize(name).unwrap_err().starts_with("invalid reference format"), "{name}");
        }
    }

    #[test]
    fn a_digest_is_found_in_every_spelling() {
        let digest = format!("sha256:{}", "a1".repeat(32));
        assert_eq!(digest_of(&digest).as_ref(), Some(&digest));
        assert_eq!(digest_of(&format!("example.com/x@{digest}")).as_ref(), Some(&digest));
        assert_eq!(digest_of(&"a1".repeat(32)).as_ref(), Some(&digest));
        assert_eq!(digest_of("hello:v1"), None);
        assert_eq!(digest_of("sha256:../../etc/passwd"), None);
    }

    #[test]
    fn only_loopback_registries_are_spoken_to_in_the_clear() {
        assert!(is_loopback("localhost:5000") && is_loopback("127.64.3.2:80") && is_loopback("127.0.0.1"));
        assert!(
            !is_loopback("example.com:5000")
                && !is_loopback("10.0.0.1")
                && !is_loopback("localhost.example.com")
        );
    }
}
