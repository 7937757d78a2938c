//! Recognizes the files that have secrets, by their names or by their content.

use std::{fs::File, io::Read, path::Path};

use serde::{Deserialize, de::IgnoredAny};
use serde_json::Value;

use super::archive;

/// In lower case. A `*` at either end stands for any text.
const SECRET_NAMES: [(&str, Secret); 20] = [
    (".dev.vars", Secret::Credentials),
    (".dev.vars.*", Secret::Credentials),
    (".env", Secret::Credentials),
    (".env.*", Secret::Credentials),
    (".git", Secret::Credentials),
    (".netrc", Secret::Credentials),
    (".npmrc", Secret::Credentials),
    (".pypirc", Secret::Credentials),
    (".yarnrc.yml", Secret::Credentials),
    ("*.env", Secret::Settings),
    ("runtime-config.toml", Secret::Settings),
    ("*.key", Secret::Key),
    ("*.p12", Secret::Key),
    ("*.pfx", Secret::Key),
    ("*.ppk", Secret::Key),
    ("*id_dsa", Secret::Key),
    ("*id_ecdsa", Secret::Key),
    ("*id_ed25519", Secret::Key),
    ("*id_rsa", Secret::Key),
    ("*key.pem", Secret::Key),
];
/// A snapshot of any format is a tar archive, which begins with the name of its first member, or is encrypted.
const SNAPSHOT_STARTS: [&[u8]; 2] = [b"naru-snapshot.json\0", b"naru-encrypted/"];
const PEM_START: &str = "-----BEGIN ";
/// Minimum length of the Base64 in a key, which tells it from a placeholder.
const MIN_KEY_CHARACTERS: usize = 60;

/// The kind of secret that a file has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Secret {
    /// The logins and local settings of a developer's tools.
    Credentials,
    /// Settings that a flag such as `--env-file` gives to the application.
    Settings,
    Key,
    Kubeconfig,
    /// It has all Secrets and keys of a cluster.
    Snapshot,
}

/// The keys that tell a kubeconfig from other YAML and JSON.
#[derive(Deserialize)]
struct Kubeconfig {
    #[serde(rename = "clusters")]
    _clusters: IgnoredAny,
    users: Vec<KubeconfigUser>,
}

#[derive(Deserialize)]
struct KubeconfigUser {
    #[serde(rename = "user")]
    _login: serde_yaml::Mapping,
}

impl Secret {
    pub fn by_name(path: &Path) -> Option<Self> {
        let name = path.file_name()?.to_string_lossy().to_lowercase();
        // A file of `naru build` has the settings and the code.
        if Path::new(&name).extension().is_some_and(|extension| extension == "naru") {
            return Some(Self::Settings);
        }
        let matches = |pattern: &str| match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
            (Some(end), _) => name.ends_with(end),
            (_, Some(start)) => name.starts_with(start),
            _ => name == pattern,
        };
        SECRET_NAMES.iter().find(|(pattern, _)| matches(pattern)).map(|(_, secret)| *secret)
    }

    /// `None` also for a file that cannot be read, since packing it fails.
    pub fn by_content(path: &Path) -> Option<Self> {
        Self::in_content(open(path)?)
    }

    /// Also looks into content that gzip or zstd has compressed, and for snapshots and kubeconfigs in an archive.
    pub fn in_content(content: impl Read) -> Option<Self> {
        Self::search(content, &[Self::Snapshot, Self::Kubeconfig])
    }

    /// As [`Secret::in_content`], but a kubeconfig in an archive is only [`Sensitive`](super::Sensitive).
    pub fn in_asset(content: impl Read) -> Option<Self> {
        Self::search(content, &[Self::Snapshot])
    }

    /// As [`Secret::find`], with [`Secret::in_asset`].
    pub(super) fn find_in_asset(path: &Path) -> Option<Self> {
        Self::by_name(path).or_else(|| Self::in_asset(open(path)?))
    }

    /// Only the kinds `archived` count in a member, since archives of source code often have keys for their tests.
    fn search(content: impl Read, archived: &[Self]) -> Option<Self> {
        let found = archive::find(content, |part| {
            Self::in_bytes(part.start).filter(|secret| part.name.is_none() || archived.contains(secret))
        });
        found.unwrap_or_default()
    }

    pub(super) fn in_bytes(bytes: &[u8]) -> Option<Self> {
        if SNAPSHOT_STARTS.iter().any(|start| bytes.starts_with(start)) {
            return Some(Self::Snapshot);
        }
        // Windows PowerShell redirects the output of `naru access grant` as UTF-16.
        let (text, ..) = encoding_rs::UTF_8.decode(bytes);
        if is_pem_key(&text) || has_key_as_value(&text) {
            return Some(Self::Key);
        }
        let is_kubeconfig = text.contains("clusters")
            && serde_yaml::from_str::<Kubeconfig>(&text).is_ok_and(|config| !config.users.is_empty());
        is_kubeconfig.then_some(Self::Kubeconfig)
    }

    pub fn find(path: &Path) -> Option<Self> {
        Self::by_name(path).or_else(|| Self::by_content(path))
    }

    /// Completes "the file is …".
    pub fn description(self) -> &'static str {
        match self {
            Self::Credentials | Self::Settings => "a file with secret settings",
            Self::Key => "a key",
            Self::Kubeconfig => "a kubeconfig",
            Self::Snapshot => "a snapshot of a cluster",
        }
    }
}

fn open(path: &Path) -> Option<File> {
    // Opening a named pipe would block.
    if path.is_file() { File::open(path).ok() } else { None }
}

fn is_pem_key(text: &str) -> bool {
    text.trim_start().starts_with(PEM_START)
        && text.lines().any(|line| line.starts_with(PEM_START) && line.contains("PRIVATE KEY"))
}

/// Whether `text` is JSON, TOML or YAML in which a whole string is a key, as in the file of a Google service account.
fn has_key_as_value(text: &str) -> bool {
    let parse = || {
        serde_json::from_str::<Value>(text)
            .ok()
            .or_else(|| toml::from_str(text).ok())
            .or_else(|| serde_yaml::from_str(text).ok())
    };
    text.contains("PRIVATE KEY-----") && parse().is_some_and(|value| contains_key(&value))
}

fn contains_key(value: &Value) -> bool {
    let is_base64 =
        |line: &&str| line.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte));
    match value {
        Value::String(text) => {
            is_pem_key(text)
                && text.lines().filter(is_base64).map(str::len).sum::<usize>() >= MIN_KEY_CHARACTERS
        }
        Value::Array(items) => items.iter().any(contains_key),
        Value::Object(table) => table.values().any(contains_key),
        _ => false,
    }
}
