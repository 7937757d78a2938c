//! Parts of image names such as `registry.example.com/web:v1`.

/// Removes the default components of a name, so that `web` and `docker.io/library/web:latest` are the same name.
pub fn short(name: &str) -> &str {
    let name = name.strip_suffix(":latest").unwrap_or(name);
    let defaults = ["docker.io/library/", "docker.io/"];
    defaults.into_iter().find_map(|prefix| name.strip_prefix(prefix)).unwrap_or(name)
}

/// The registry's host; `None` for names without one, such as `web:v1` and `shop/web`.
pub fn registry(name: &str) -> Option<&str> {
    let (host, _) = name.split_once('/')?;
    (host.contains(['.', ':']) || host == "localhost").then_some(host)
}

/// The name without its tag and digest, in its [`short`] form.
pub fn repository(name: &str) -> &str {
    let name = name.split_once('@').map_or(name, |(name, _)| name);
    short(name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(path, _)| path))
}

/// Whether `reference` is `REPOSITORY[:TAG]@DIGEST` for the image with this name and digest.
pub fn pins(reference: &str, name: &str, digest: &str) -> bool {
    reference.contains('@') && fits_digest(reference, digest) && repository(reference) == repository(name)
}

/// Whether `name` can stand for the image with this digest: it has no digest of its own, or this one.
pub fn fits_digest(name: &str, digest: &str) -> bool {
    name.split_once('@').is_none_or(|(_, pinned)| pinned == digest)
}

/// Checks that pods can use a name: `[HOST[:PORT]/]PATH[:TAG][@DIGEST]`.
///
/// # Errors
/// The reason, as kubelet gives it.
pub fn check(image: &str) -> Result<(), &'static str> {
    let (name, digest) = image.split_once('@').map_or((image, None), |(name, digest)| (name, Some(digest)));
    let slash = name.rfind('/').map_or(0, |index| index + 1);
    let (repository, tag) = match name[slash..].rfind(':') {
        Some(colon) => (&name[..slash + colon], Some(&name[slash + colon + 1..])),
        None => (name, None),
    };
    let is_tag = |tag: &str| {
        (1..=128).contains(&tag.len())
            && !tag.starts_with(['.', '-'])
            && tag.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-'))
    };
    let mut parts = repository.split('/');
    if registry(repository).is_some() {
        parts.next();
    }
    let path: Vec<_> = parts.collect();
    let is_component = |part: &&str| {
        !part.is_empty()
            && !part.starts_with(['.', '-', '_'])
            && !part.ends_with(['.', '-', '_'])
            && part
                .bytes()
                .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'.' | b'-' | b'_'))
    };
    let is_digest = |digest: &str| {
        digest.split_once(':').is_some_and(|(algorithm, hex)| {
            !algorithm.is_empty() && hex.len() >= 32 && hex.bytes().all(|byte| byte.is_ascii_hexdigit())
        })
    };
    if path.iter().any(|part| part.bytes().any(|byte| byte.is_ascii_uppercase())) {
        Err("invalid reference format: repository name must be lowercase")
    } else if path.is_empty()
        || !path.iter().all(is_component)
        || !tag.is_none_or(is_tag)
        || !digest.is_none_or(is_digest)
    {
        Err("invalid reference format")
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_names_are_checked() {
        let digest = format!("hello@sha256:{}", "a".repeat(64));
        for valid in
            ["hello", "hello:v1", "example.com:5000/a/b:1.0", "localhost/x", "a_b/c-d.e", digest.as_str()]
        {
            assert_eq!(check(valid), Ok(()), "{valid}");
        }
        for invalid in ["", "Hello", "a//b", "-x", "x:", "x y", "x@sha256:12", "x:t:t"] {
            assert!(check(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_pin_has_the_repository_and_the_digest_of_its_image() {
        let pins_it = |reference| pins(reference, "host:5000/web:v1", "sha256:aa");
        assert!(pins_it("host:5000/web@sha256:aa") && pins_it("host:5000/web:v2@sha256:aa"));
        assert!(
            !pins_it("host:5000/web@sha256:bb") && !pins_it("web@sha256:aa") && !pins_it("host:5000/web")
        );
    }

    #[test]
    fn a_name_without_a_tag_means_latest() {
        assert_eq!((short("web:latest"), short("web"), short("web:v1")), ("web", "web", "web:v1"));
    }

    #[test]
    fn a_name_without_a_registry_means_docker_hub() {
        assert_eq!(short("docker.io/library/web:latest"), "web");
        assert_eq!(short("docker.io/shop/web:v1"), "shop/web:v1");
        assert_eq!(short("example.com/library/web"), "example.com/library/web");
    }

    #[test]
    fn the_registry_of_an_image_name_has_a_dot_or_port_or_is_localhost() {
        for name in ["example.com/web", "registry:5000/web:v1", "localhost/a/b"] {
            assert_eq!(registry(name), name.split('/').next(), "{name}");
        }
        for name in ["web:v1", "shop/web", "localhost", "web.v1:2"] {
            assert_eq!(registry(name), None, "{name}");
        }
    }
}
