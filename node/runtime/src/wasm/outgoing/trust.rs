//! The CAs that a container trusts for HTTPS, found as OpenSSL and Go would find them in a Linux container.
//!
//! They are those in the file `SSL_CERT_FILE`, and in the directories `SSL_CERT_DIR` or else `/etc/ssl/certs`. The host's CAs
//! stand in for the default content of that directory: they are trusted unless the container has a directory in its place.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use k8s_cri::v1 as cri;
use rustls::{ClientConfig, RootCertStore, client::Resumption};
use tokio::sync::OnceCell;

use crate::{
    mounts::{Mounted, Source},
    wasm::blocking::blocking,
};

const DEFAULT_DIR: &str = "/etc/ssl/certs";
/// The maximum size of all certificate files, in bytes.
const MAX_BYTES: usize = 2 << 20;
/// The maximum number of directories, and of entries that are read in each.
const MAX_DIRS: usize = 8;
const MAX_ENTRIES: usize = 1024;
/// The number of TLS sessions that a container can resume.
const MAX_SESSIONS: usize = 32;

#[derive(Default)]
pub struct Trust {
    files: Arc<CaFiles>,
    /// Made at the first HTTPS request that finds usable files, as most containers never send one.
    settings: OnceCell<Box<ClientConfig>>,
}

/// The locations of a container's certificate files.
#[derive(Default)]
struct CaFiles {
    file: Option<PathBuf>,
    /// `None` without `SSL_CERT_DIR`.
    dirs: Option<Vec<PathBuf>>,
    /// The root directory, and the mounts that may have such files. Later ones cover earlier ones.
    mounts: Vec<Mounted>,
}

impl Trust {
    /// `root` is the container's root directory on the host, which need not exist.
    ///
    /// # Errors
    /// A user-facing message.
    pub fn new(env: &[(String, String)], mounts: &[cri::Mount], root: PathBuf) -> Result<Self, String> {
        let (mut files, paths) = (CaFiles::named_in(env), Self::locations(env));
        let overlaps = |mount: &&cri::Mount| {
            let mount = Path::new(&mount.container_path);
            paths.iter().any(|path| path.starts_with(mount) || mount.parent() == Some(path.as_path()))
        };
        let root = Mounted {
            container_path: "/".into(),
            read_only: true,
            is_file: false,
            source: Source::Path(root),
        };
        let mounted = mounts.iter().filter(overlaps).map(Mounted::resolve);
        files.mounts = std::iter::once(Ok(root)).chain(mounted).collect::<Result<_, _>>()?;
        Ok(Self { files: Arc::new(files), settings: OnceCell::new() })
    }

    /// The absolute paths in a container with this environment from which certificates are read.
    pub fn locations(env: &[(String, String)]) -> Vec<PathBuf> {
        let files = CaFiles::named_in(env);
        files.dirs().into_iter().chain(files.file.as_deref()).map(Path::to_owned).collect()
    }

    /// Whether certificates may be read from this mount.
    pub fn reads(&self, mount: &cri::Mount) -> bool {
        self.files.mounts.iter().skip(1).any(|read| read.container_path == mount.container_path)
    }

    /// # Errors
    /// A user-facing message about the container's files.
    pub(super) async fn settings(&self) -> Result<ClientConfig, String> {
        let read = || {
            let files = Arc::clone(&self.files);
            blocking(move || files.settings().map(Box::new))
        };
        Ok(ClientConfig::clone(self.settings.get_or_try_init(read).await?))
    }
}

/// TLS settings that trust these CAs in DER, and no others.
pub fn only(ca_certs: &[Vec<u8>]) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(ca_certs.iter().map(|der| der.as_slice().into()));
    let mut settings = naru_trust::tls_builder().with_root_certificates(roots).with_no_client_auth();
    settings.resumption = Resumption::disabled();
    settings
}

impl CaFiles {
    /// The locations that an environment names, without any mount.
    fn named_in(env: &[(String, String)]) -> Self {
        let value = |name: &str| {
            env.iter().find(|(key, value)| key == name && !value.is_empty()).map(|(_, value)| value)
        };
        let absolute = |path: &str| Path::new("/").join(path);
        let dirs = |list: &String| {
            list.split(':').filter(|dir| !dir.is_empty()).take(MAX_DIRS).map(absolute).collect()
        };
        let file = value("SSL_CERT_FILE").map(|file| absolute(file));
        Self { file, dirs: value("SSL_CERT_DIR").map(dirs), mounts: Vec::new() }
    }

    fn dirs(&self) -> Vec<&Path> {
        match &self.dirs {
            Some(dirs) => dirs.iter().map(PathBuf::as_path).collect(),
            None => vec![Path::new(DEFAULT_DIR)],
        }
    }

    fn trusts_host(&self) -> bool {
        self.dirs.is_none()
            && !self.mounts.iter().any(|mount| Path::new(&mount.container_path) == Path::new(DEFAULT_DIR))
    }

    fn settings(&self) -> Result<ClientConfig, String> {
        /// Shared, because the host's CAs take 100 KB.
        static HOST_CONFIG: std::sync::OnceLock<Result<ClientConfig, naru_trust::TrustError>> =
            std::sync::OnceLock::new();
        let pem = self.read()?;
        let invalid = |reason: &dyn std::fmt::Display| format!("the container's CA certificates: {reason}");
        let settings = match (pem.is_empty(), self.trusts_host()) {
            (true, true) => {
                HOST_CONFIG.get_or_init(|| Ok(naru_trust::client_tls(&[])?.with_no_client_auth())).clone()
            }
            (true, false) => {
                return Err(invalid(&format!("there are none in SSL_CERT_DIR or {DEFAULT_DIR}")));
            }
            (false, true) => {
                naru_trust::client_tls_with_native(pem.as_bytes()).map(|tls| tls.with_no_client_auth())
            }
            (false, false) => naru_trust::client_tls(pem.as_bytes()).map(|tls| tls.with_no_client_auth()),
        };
        let mut settings = settings.map_err(|error| invalid(&error))?;
        settings.resumption = Resumption::in_memory_sessions(MAX_SESSIONS);
        Ok(settings)
    }

    /// The content of all certificate files.
    fn read(&self) -> Result<String, String> {
        let mut pem = String::new();
        if let Some(file) = &self.file {
            let text = self.read_file(file, MAX_BYTES);
            pem = text.map_err(|error| format!("cannot read SSL_CERT_FILE {}: {error}", file.display()))?;
            if !has_certificate(&pem) {
                return Err(format!("SSL_CERT_FILE {} has no certificate in PEM", file.display()));
            }
        }
        let mut size = pem.len();
        for file in self.dirs().into_iter().flat_map(|dir| self.list(dir)) {
            let Some(remaining) = MAX_BYTES.checked_sub(size) else { break };
            // A directory may also have subdirectories, dangling links and other files.
            let text = self.read_file(&file, remaining).unwrap_or_default();
            size += text.len();
            if has_certificate(&text) {
                pem.extend(["\n", &text]);
            }
        }
        if size > MAX_BYTES {
            return Err(format!("the container's CA certificates have more than {MAX_BYTES} bytes"));
        }
        Ok(pem)
    }

    /// Reads a file, or one byte more than `max` of it.
    fn read_file(&self, path: &Path, max: usize) -> io::Result<String> {
        self.open(path, |file| file.read(max as u64 + 1))
    }

    /// The entries of a directory, including the files that are mounted there.
    fn list(&self, dir: &Path) -> Vec<PathBuf> {
        let entries = self.open(dir, |opened| fs::read_dir(opened.path())).into_iter().flatten();
        let mounted = self.mounts.iter().map(|mount| PathBuf::from(&mount.container_path));
        let mounted = mounted.filter(|path| path.parent() == Some(dir));
        // A mounted file is also an entry, if it has a mount point.
        let mut seen = BTreeSet::new();
        mounted
            .chain(entries.map_while(Result::ok).map(|entry| dir.join(entry.file_name())))
            .take(MAX_ENTRIES)
            .filter(|path| seen.insert(path.clone()))
            .collect()
    }

    /// Calls `with` for a path of the container. Links are followed only within their mount.
    fn open<T>(&self, path: &Path, with: impl FnOnce(&Mounted) -> io::Result<T>) -> io::Result<T> {
        let above = self
            .mounts
            .iter()
            .filter_map(|mount| Some((mount, path.strip_prefix(&mount.container_path).ok()?)));
        match above.max_by_key(|(mount, _)| mount.container_path.len()) {
            Some((mount, rest)) if rest.as_os_str().is_empty() => with(mount),
            Some((mount, rest)) => with(&mount.below(rest)?),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }
}

fn has_certificate(text: &str) -> bool {
    text.contains("-----BEGIN CERTIFICATE-----")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_come_from_volumes_and_the_image_and_never_from_other_files_of_the_host() {
        let dir = tempfile::tempdir().unwrap();
        for (file, name) in
            [("root/etc/ssl/certs/a.pem", "image"), ("volume/ca.crt", "volume"), ("host.pem", "host")]
        {
            let file = dir.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, format!("-----BEGIN CERTIFICATE-----{name}")).unwrap();
        }
        fs::write(dir.path().join("volume/README"), "text").unwrap();
        std::os::unix::fs::symlink("../host.pem", dir.path().join("volume/link.pem")).unwrap();
        let found = |variable: (&str, &str), (host_path, container_path): (&str, &str)| {
            let host_path = dir.path().join(host_path).display().to_string();
            let mount = cri::Mount { host_path, container_path: container_path.into(), ..Default::default() };
            let files =
                Trust::new(&[(variable.0.into(), variable.1.into())], &[mount], dir.path().join("root"))?
                    .files;
            let pem = files.read()?.replace("-----BEGIN CERTIFICATE-----", "");
            let names: Vec<_> =
                pem.split_whitespace().chain(files.trusts_host().then_some("system")).collect();
            Ok::<_, String>(names.join(" "))
        };
        let (unset, volume) = (("", ""), ("volume", "/ca"));
        assert_eq!(found(unset, volume).unwrap(), "image system");
        assert_eq!(found(("SSL_CERT_FILE", "/ca/ca.crt"), volume).unwrap(), "volume image system");
        assert_eq!(found(unset, ("volume/ca.crt", "/etc/ssl/certs/own.pem")).unwrap(), "volume image system");
        assert_eq!(found(unset, ("volume", "/etc/ssl/certs/")).unwrap(), "volume");
        assert_eq!(found(("SSL_CERT_DIR", "/none:/ca"), volume).unwrap(), "volume");
        let on_host = dir.path().join("host.pem").display().to_string();
        for file in ["/ca/link.pem", "/ca/../host.pem", "/../host.pem", &on_host, "/ca/README"] {
            assert!(found(("SSL_CERT_FILE", file), volume).unwrap_err().contains("SSL_CERT_FILE"), "{file}");
        }
    }
}
