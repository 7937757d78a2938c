//! The grammar of image names: `[HOST[:PORT]/]PATH[:TAG][@DIGEST]`.
//!
//! Paths and tags are as in the OCI Distribution Specification, "Pulling manifests". `oci_spec::Reference` parses the same
//! with a regular expression, which takes 60 ms to build and 8 MB to keep. This is a crate of its own because the image
//! store must not depend on Kubernetes.
//!
//! Specification: <https://github.com/opencontainers/distribution-spec/blob/v1.1.1/spec.md#pulling-manifests>

use std::borrow::Cow;

/// The registry for image names that do not specify one.
pub const DEFAULT_REGISTRY: &str = "docker.io";
/// The host in the names of images that belong to a namespace. It is no registry: `.internal` is never delegated.
pub const NAMESPACED_HOST: &str = "naru.internal";
const MAX_REPOSITORY_LENGTH: usize = 255;
const MAX_TAG_LENGTH: usize = 128;

/// The components of an image name as it was written, without defaults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImageName<'a> {
    /// Host and port. `None` for names such as `web:v1` and `shop/web`.
    pub registry: Option<&'a str>,
    pub path: &'a str,
    pub tag: Option<&'a str>,
    pub digest: Option<&'a str>,
}

impl<'a> ImageName<'a> {
    /// Splits any text at the grammar's separators, without validating the components.
    pub fn split(text: &'a str) -> Self {
        let (name, digest) = text.split_once('@').map_or((text, None), |(name, digest)| (name, Some(digest)));
        let (registry, name) = match name.split_once('/') {
            Some((host, rest)) if host.contains(['.', ':']) || host == "localhost" => (Some(host), rest),
            _ => (None, name),
        };
        let (path, tag) = match name.rsplit_once(':') {
            Some((path, tag)) if !tag.contains('/') => (path, Some(tag)),
            _ => (name, None),
        };
        Self { registry, path, tag, digest }
    }

    /// Splits and validates a name.
    ///
    /// # Errors
    /// The reason, in the kubelet's words.
    pub fn parse(text: &'a str) -> Result<Self, &'static str> {
        let name = Self::split(text);
        if name.path.bytes().any(|byte| byte.is_ascii_uppercase()) {
            return Err("invalid reference format: repository name must be lowercase");
        }
        let is_registry = |host| is_host_and_port(host) || is_path_component(host);
        if !name.registry.is_none_or(is_registry)
            || !name.path.split('/').all(is_path_component)
            || !name.tag.is_none_or(is_tag)
        {
            return Err("invalid reference format");
        }
        if name.location().1.len() > MAX_REPOSITORY_LENGTH {
            return Err("repository name must not be more than 255 characters");
        }
        name.digest.map(check_digest).transpose()?;
        Ok(name)
    }

    /// The registry and the repository in it, with Docker Hub's defaults: `web` is `docker.io` and `library/web`.
    pub fn location(&self) -> (&'a str, Cow<'a, str>) {
        let registry = self.registry.filter(|host| *host != "index.docker.io").unwrap_or(DEFAULT_REGISTRY);
        let is_official = registry == DEFAULT_REGISTRY && !self.path.contains('/');
        (registry, if is_official { format!("library/{}", self.path).into() } else { self.path.into() })
    }

    /// The last component of the path: `web` for `example.com/shop/web:v1`.
    pub fn base_name(&self) -> &'a str {
        self.path.rsplit('/').next().unwrap_or_default()
    }
}

/// Removes the default components of a name, so that `web` and `docker.io/library/web:latest` are the same name.
pub fn short(name: &str) -> &str {
    let name = name.strip_suffix(":latest").unwrap_or(name);
    let defaults = ["docker.io/library/", "docker.io/"];
    defaults.into_iter().find_map(|prefix| name.strip_prefix(prefix)).unwrap_or(name)
}

/// The registry's host; `None` for names without one, such as `web:v1` and `shop/web`.
pub fn registry(name: &str) -> Option<&str> {
    ImageName::split(name).registry
}

/// The name without its tag and digest, in its [`short`] form.
pub fn repository(name: &str) -> &str {
    let ImageName { registry, path, .. } = ImageName::split(name);
    short(&name[..registry.map_or(0, |host| host.len() + 1) + path.len()])
}

/// Whether `reference` is `REPOSITORY[:TAG]@DIGEST` for the image with this name and digest.
pub fn pins(reference: &str, name: &str, digest: &str) -> bool {
    reference.contains('@') && fits_digest(reference, digest) && repository(reference) == repository(name)
}

/// Whether `name` can refer to the image with this digest: it pins either no digest or the same one.
pub fn fits_digest(name: &str, digest: &str) -> bool {
    ImageName::split(name).digest.is_none_or(|pinned| pinned == digest)
}

/// The name of an image that belongs to a namespace: `naru.internal/shop/web@sha256:…`.
pub fn namespaced(namespace: &str, name: &str, digest: &str) -> String {
    format!("{NAMESPACED_HOST}/{namespace}/{name}@{digest}")
}

/// The namespace that an image of this name belongs to; `None` for images of the whole cluster and of registries.
pub fn namespace(name: &str) -> Option<&str> {
    // The cluster's store finds images by their short names.
    short(name).strip_prefix(NAMESPACED_HOST)?.strip_prefix('/')?.split('/').next()
}

fn is_host_and_port(text: &str) -> bool {
    let (host, port) = text.split_once(':').unwrap_or((text, "0"));
    let is_label = |label: &str| {
        !label.is_empty()
            && label.trim_matches('-') == label
            && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    host.split('.').all(is_label) && !port.is_empty() && port.chars().all(|c| c.is_ascii_digit())
}

/// Lowercase letters and digits, with `.`, `_`, `__` or dashes between them.
fn is_path_component(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_separator = |run: &str| matches!(run, "." | "_" | "__") || run.chars().all(|c| c == '-');
    text.starts_with(is_plain) && text.ends_with(is_plain) && text.split(is_plain).all(is_separator)
}

fn is_tag(text: &str) -> bool {
    (1..=MAX_TAG_LENGTH).contains(&text.len())
        && !text.starts_with(['.', '-'])
        && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-'))
}

fn check_digest(digest: &str) -> Result<(), &'static str> {
    let parts = digest
        .split_once(':')
        .filter(|(_, digits)| digits.len() >= 32 && digits.chars().all(|c| c.is_ascii_hexdigit()));
    match parts.map(|(algorithm, digits)| (algorithm, digits.len())) {
        Some(("sha256", 64) | ("sha384", 96) | ("sha512", 128)) => Ok(()),
        Some(("sha256" | "sha384" | "sha512", _)) => Err("invalid checksum digest length"),
        Some(_) => Err("unsupported digest algorithm"),
        None => Err("invalid reference format"),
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
            assert_eq!(ImageName::parse(valid).err(), None, "{valid}");
        }
        for invalid in ["", "Hello", "a//b", "-x", "x:", "x y", "x@sha256:12", "x:t:t"] {
            assert!(ImageName::parse(invalid).is_err(), "{invalid}");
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
    fn only_names_at_the_reserved_host_belong_to_a_namespace() {
        assert_eq!(namespace(&namespaced("shop", "web", "sha256:aa")), Some("shop"));
        assert_eq!(namespace("docker.io/library/naru.internal/shop/web"), Some("shop"));
        for name in ["shop/web", "naru.internal.example.com/shop/web", "example.com/naru.internal/shop"] {
            assert_eq!(namespace(name), None, "{name}");
        }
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
