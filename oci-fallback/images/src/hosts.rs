//! Where a registry's images come from: the registry itself, or mirrors before it, as containerd's
//! `hosts.toml` says.
//!
//! `docker.io/hosts.toml` is for the registry `docker.io`, `_default/hosts.toml` for all without a file:
//!
//! ```toml
//! server = "https://registry-1.docker.io"      # Left out, it is the registry's own name.
//! ca = "ca.pem"                                # One file or a list; relative to this one.
//!
//! [host."https://mirror.example.com:5000"]     # Tried first, in this order.
//! capabilities = ["pull", "resolve"]
//! ca = ["mirror.pem"]
//! client = [["node.pem", "node.key"]]          # Or one file with both.
//! skip_verify = false
//! header = { authorization = "Basic …" }       # Each one value or a list.
//! ```
//!
//! Without the file, `*.crt` in the directory are certificates to trust, and `NAME.cert` with `NAME.key` is the
//! client's own, as for Docker. Settings not listed here are rejected, so that none is silently ignored.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use oci_spec::distribution::Reference;
use reqwest::header::{HeaderMap, HeaderName};
use rustls::{
    ClientConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};
use serde::Deserialize;

use crate::reference::is_loopback;

#[derive(Debug)]
pub(crate) struct Host {
    /// The base URL, such as `https://registry:5000`. Some mirrors add a path.
    pub url: String,
    /// Whether the URL already includes the API path, so that none is appended.
    has_api_path: bool,
    pub tls: ClientConfig,
    /// Headers sent with each request to this host.
    pub headers: HeaderMap,
    pub is_mirror: bool,
    /// Whether an administrator's settings name this host. Otherwise only the image's name does.
    pub is_configured: bool,
    /// Whether this host may resolve tags to images.
    pub resolves: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct File {
    server: Option<String>,
    /// The mirrors, in the file's order.
    host: toml::Table,
    /// The [`Entry`] of the server.
    #[serde(flatten)]
    rest: toml::Table,
}

/// The settings of one host. Paths are relative to the registry's directory.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Entry {
    ca: OneOrMore<PathBuf>,
    /// Client certificates. Each is one file with both certificate and key, or a pair of files.
    client: OneOrMore<OneOrMore<PathBuf>>,
    skip_verify: bool,
    header: BTreeMap<String, OneOrMore<String>>,
    capabilities: Option<Vec<String>>,
    override_path: bool,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum OneOrMore<T> {
    More(Vec<T>),
    One(T),
}

impl<T> Default for OneOrMore<T> {
    fn default() -> Self {
        Self::More(Vec::new())
    }
}

impl<T> OneOrMore<T> {
    fn all(&self) -> &[T] {
        match self {
            Self::One(one) => std::slice::from_ref(one),
            Self::More(more) => more,
        }
    }
}

impl Host {
    /// The hosts to pull from, in the order to try them. The registry itself is the last.
    ///
    /// # Errors
    /// A text that names the file and what is wrong with it.
    pub(crate) fn of(reference: &Reference, dirs: &[PathBuf]) -> Result<Vec<Self>, String> {
        let registry = reference.registry();
        let named = dirs.iter().map(|config_dir| config_dir.join(registry));
        let default = dirs.iter().map(|config_dir| config_dir.join("_default"));
        let Some(config_dir) = named.chain(default).find(|config_dir| config_dir.is_dir()) else {
            return Ok(Vec::from_iter(Self::registry(reference, None, &Entry::default(), Path::new(""))?));
        };
        let path = config_dir.join("hosts.toml");
        let wrong = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
        let file: File = match fs::read_to_string(&path) {
            Ok(text) => toml::from_str(&text).map_err(|error| wrong(&error))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let entry = Entry::of_files(&config_dir)
                    .map_err(|error| format!("{}: {error}", config_dir.display()))?;
                return Ok(Vec::from_iter(Self::registry(reference, None, &entry, &config_dir)?));
            }
            Err(error) => return Err(wrong(&error)),
        };
        let mut hosts = Vec::new();
        for (url, entry) in file.host {
            let entry: Entry = entry.try_into().map_err(|error| wrong(&error))?;
            let host = Self::new(url, &entry, &config_dir).map_err(|error| wrong(&error))?;
            hosts.extend(host.map(|host| Self { is_mirror: true, ..host }));
        }
        let entry: Entry = file.rest.try_into().map_err(|error| wrong(&error))?;
        hosts.extend(
            Self::registry(reference, file.server, &entry, &config_dir).map_err(|error| wrong(&error))?,
        );
        Ok(hosts)
    }

    /// The registry itself, at `url` if that is given.
    fn registry(
        reference: &Reference,
        url: Option<String>,
        entry: &Entry,
        config_dir: &Path,
    ) -> Result<Option<Self>, String> {
        let registry = reference.resolve_registry();
        let has_tls_settings = !entry.ca.all().is_empty() || !entry.client.all().is_empty();
        // The settings for all registries say nothing about this one's protocol.
        let has_tls = has_tls_settings && !config_dir.ends_with("_default");
        let scheme = if is_loopback(registry) && !has_tls { "http" } else { "https" };
        let is_configured = url.is_some() || config_dir.file_name().is_some_and(|name| name != "_default");
        let host = Self::new(url.unwrap_or_else(|| format!("{scheme}://{registry}")), entry, config_dir)?;
        Ok(host.map(|host| Self { is_configured, ..host }))
    }

    /// `None` if the host may not be used for pulls.
    fn new(url: String, entry: &Entry, config_dir: &Path) -> Result<Option<Self>, String> {
        let may =
            |what: &str| entry.capabilities.as_ref().is_none_or(|may| may.iter().any(|may| may == what));
        if !may("pull") {
            return Ok(None);
        }
        Ok(Some(Self {
            url: if url.contains("://") { url } else { format!("https://{url}") },
            has_api_path: entry.override_path,
            tls: entry.tls(config_dir)?,
            headers: entry.headers()?,
            is_mirror: false,
            is_configured: true,
            resolves: may("resolve"),
        }))
    }

    /// The base URL of the repositories.
    pub(crate) fn api(&self) -> String {
        let url = self.url.trim_end_matches('/');
        if self.has_api_path || url.ends_with("/v2") { format!("{url}/") } else { format!("{url}/v2/") }
    }
}

impl Entry {
    /// The settings of a directory without `hosts.toml`, from the names of its files.
    fn of_files(config_dir: &Path) -> io::Result<Self> {
        let mut files = fs::read_dir(config_dir)?
            .map(|file| Ok(file?.file_name().into()))
            .collect::<io::Result<Vec<PathBuf>>>()?;
        files.sort();
        let named = |ending: &'static str| {
            files.iter().filter(move |file| file.extension().is_some_and(|own| own == ending))
        };
        let pairs = named("cert").map(|file| OneOrMore::More(vec![file.clone(), file.with_extension("key")]));
        Ok(Self {
            ca: OneOrMore::More(named("crt").cloned().collect()),
            client: OneOrMore::More(pairs.collect()),
            ..Self::default()
        })
    }

    fn tls(&self, config_dir: &Path) -> Result<ClientConfig, String> {
        let builder = if self.skip_verify {
            naru_trust::unverified_tls()
        } else {
            let ca_certs = read_all(config_dir, self.ca.all())?;
            naru_trust::client_tls_with_native(&ca_certs)
                .map_err(|error| about(config_dir, self.ca.all(), &error.to_string()))?
        };
        let mut config = match self.client.all() {
            [] => builder.with_no_client_auth(),
            [files] => {
                let wrong = |error: &dyn std::fmt::Display| {
                    about(config_dir, files.all(), &format!("no certificate with its key: {error}"))
                };
                let pem = read_all(config_dir, files.all())?;
                let chain = CertificateDer::pem_slice_iter(&pem)
                    .collect::<Result<_, _>>()
                    .map_err(|error| wrong(&error))?;
                let key = PrivateKeyDer::from_pem_slice(&pem).map_err(|error| wrong(&error))?;
                builder.with_client_auth_cert(chain, key).map_err(|error| wrong(&error))?
            }
            _ => {
                return Err(
                    "a host can have only one client certificate, written as [[CERTIFICATE, KEY]]".to_owned()
                );
            }
        };
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(config)
    }

    fn headers(&self) -> Result<HeaderMap, String> {
        let mut headers = HeaderMap::new();
        for (name, values) in &self.header {
            let wrong = |error: &dyn std::fmt::Display| format!("the header {name}: {error}");
            let parsed: HeaderName = name.parse().map_err(|error| wrong(&error))?;
            for value in values.all() {
                headers.append(&parsed, value.parse().map_err(|error| wrong(&error))?);
            }
        }
        Ok(headers)
    }
}

/// The concatenated lines of these files.
fn read_all(config_dir: &Path, files: &[PathBuf]) -> Result<Vec<u8>, String> {
    let mut lines = Vec::new();
    for file in files.iter().filter(|file| !file.as_os_str().is_empty()).map(|file| config_dir.join(file)) {
        lines.extend(fs::read(&file).map_err(|error| format!("{}: {error}", file.display()))?);
        lines.push(b'\n');
    }
    Ok(lines)
}

fn about(config_dir: &Path, files: &[PathBuf], problem: &str) -> String {
    let files: Vec<_> = files.iter().map(|file| config_dir.join(file).display().to_string()).collect();
    format!("{}: {problem}", files.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrors_come_in_the_order_of_the_file_and_the_registry_last() {
        #[track_caller]
        fn check(config_dir: &Path, image: &str, expected: &[&str]) {
            let hosts = Host::of(&image.parse().unwrap(), &[config_dir.to_owned()]).unwrap();
            assert_eq!(hosts.iter().map(Host::api).collect::<Vec<_>>(), expected);
        }
        let dir = tempfile::tempdir().unwrap();
        let write = |registry: &str, text: &str| {
            fs::create_dir(dir.path().join(registry)).unwrap();
            fs::write(dir.path().join(registry).join("hosts.toml"), text).unwrap();
        };
        check(dir.path(), "busybox", &["https://index.docker.io/v2/"]);
        check(dir.path(), "localhost:5000/x", &["http://localhost:5000/v2/"]);
        write(
            "docker.io",
            r#"
            server = "https://registry-1.docker.io"
            [host."https://z.example.com"]
            capabilities = ["pull"]
            [host."http://a.example.com/v2/hub"]
            override_path = true
            [host."https://push.example.com"]
            capabilities = ["push"]
            "#,
        );
        let hub =
            ["https://z.example.com/v2/", "http://a.example.com/v2/hub/", "https://registry-1.docker.io/v2/"];
        check(dir.path(), "busybox", &hub);
        write("_default", "[host.\"https://all.example.com/v2\"]");
        check(dir.path(), "ghcr.io/a/b:v1", &["https://all.example.com/v2/", "https://ghcr.io/v2/"]);
    }

    #[test]
    fn a_setting_that_would_be_ignored_is_refused_by_name() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("ghcr.io")).unwrap();
        fs::write(dir.path().join("ghcr.io/hosts.toml"), "[host.\"https://a\"]\nskip_verfy = true").unwrap();
        let error = Host::of(&"ghcr.io/a".parse().unwrap(), &[dir.path().to_owned()]).unwrap_err();
        assert!(error.contains("hosts.toml") && error.contains("skip_verfy"), "{error}");
        fs::write(dir.path().join("ghcr.io/hosts.toml"), "sever = 'https://a'").unwrap();
        let error = Host::of(&"ghcr.io/a".parse().unwrap(), &[dir.path().to_owned()]).unwrap_err();
        assert!(error.contains("hosts.toml") && error.contains("sever"), "{error}");
    }
}
