//! Registries, archives and images made by hand.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use naru_oci_fallback::{Image, ImageKind, ImageStore, LinuxImage, PullError};
use oci_client::{
    Client, Reference,
    client::{ClientConfig, ClientProtocol, Config, ImageLayer},
    manifest::OciImageManifest,
    secrets::RegistryAuth,
};
use serde_json::{Value, json};
use sha2::Digest;
use tar::{EntryType, Header};

pub const WASM: &[u8] = b"\0asm\x01\0\0\0 a program";
pub const WASM_CONFIG: &str = "application/vnd.wasm.config.v0+json";
pub const IMAGE_CONFIG: &str = "application/vnd.oci.image.config.v1+json";
pub const GZIP_LAYER: &str = "application/vnd.oci.image.layer.v1.tar+gzip";
/// The bcrypt hash of `secret`.
const HTPASSWD: &str = "naru:$2b$05$abcdefghijklmnopqrstuuOQiyCxlgf/oeuTqixKmWdcYUh4Hjl0a\n";

pub struct Registry {
    pub dir: tempfile::TempDir,
    pub address: String,
    child: Child,
    auth: RegistryAuth,
}

impl Registry {
    pub fn start(with_password: bool) -> Self {
        Self::start_with(with_password, "")
    }

    /// `http` is added to the settings of the server: `, tls: {…}`.
    pub fn start_with(with_password: bool, http: &str) -> Self {
        naru_test_needs::programs(&["docker-registry"]);
        let dir = tempfile::tempdir().unwrap();
        let passwords = dir.path().join("htpasswd");
        fs::write(&passwords, HTPASSWD).unwrap();
        let mut config = format!(
            "version: 0.1\nlog: {{level: info}}\nhttp: {{addr: '127.0.0.1:0'{http}}}\nstorage: {{filesystem: \
             {{rootdirectory: '{}'}}}}\n",
            dir.path().join("data").display()
        );
        if with_password {
            config =
                format!("{config}auth: {{htpasswd: {{realm: test, path: '{}'}}}}\n", passwords.display());
        }
        fs::write(dir.path().join("config.yml"), config).unwrap();
        let mut child = Command::new("docker-registry")
            .arg("serve")
            .arg(dir.path().join("config.yml"))
            .stderr(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .expect("these tests need Debian's package docker-registry");
        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok);
        let line = lines.find(|line| line.contains("listening on ")).expect("the registry tells its port");
        // The registry blocks if nobody reads its log.
        std::thread::spawn(move || lines.for_each(drop));
        let address = line.split("listening on ").nth(1).unwrap();
        let address = address.split(['"', ',']).next().unwrap().to_owned();
        let auth = if with_password {
            RegistryAuth::Basic("naru".to_owned(), "secret".to_owned())
        } else {
            RegistryAuth::Anonymous
        };
        Self { dir, address, child, auth }
    }

    pub fn name(&self, image: &str) -> String {
        format!("{}/{image}", self.address)
    }

    pub async fn push(&self, image: &str, layers: &[(&str, &[u8])], config: (&str, &[u8])) -> String {
        let reference: Reference = self.name(image).parse().unwrap();
        let layers: Vec<_> = layers
            .iter()
            .map(|(kind, bytes)| ImageLayer::new(bytes.to_vec(), (*kind).to_owned(), None))
            .collect();
        let config = Config::new(config.1.to_vec(), config.0.to_owned(), None);
        let manifest = OciImageManifest::build(&layers, &config, None);
        client().push(&reference, &layers, config, &self.auth, Some(manifest.clone())).await.unwrap();
        let (_, digest) = client().pull_manifest(&reference, &self.auth).await.unwrap();
        digest
    }

    pub async fn push_artifact(&self, image: &str) -> String {
        self.push(image, &[("application/wasm", WASM)], (WASM_CONFIG, b"{}")).await
    }

    /// The file that contains a blob in the registry's storage.
    pub fn blob(&self, bytes: &[u8]) -> PathBuf {
        let digest = digest(bytes);
        let hex = digest.trim_start_matches("sha256:");
        let blobs = self.dir.path().join("data/docker/registry/v2/blobs/sha256");
        blobs.join(&hex[..2]).join(hex).join("data")
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub fn client() -> Client {
    let _ = naru_trust::crypto_provider().install_default();
    let config = ClientConfig { protocol: ClientProtocol::Http, ..ClientConfig::default() };
    Client::try_from(config).unwrap()
}

pub fn store(dir: &Path) -> ImageStore {
    ImageStore::open(dir).unwrap()
}

/// Whether layers can be unpacked here. If not, the test is reported as partly skipped.
pub fn is_able_to_unpack(store: &ImageStore) -> bool {
    naru_test_needs::system_tier("to unpack layers");
    store
        .cannot_unpack_reason()
        .inspect(|reason| naru_test_needs::skip_checks(&format!("to unpack layers ({reason})")))
        .is_none()
}

pub fn wasm_of(image: &Image) -> Vec<u8> {
    match &image.kind {
        ImageKind::Wasm { file, .. } => fs::read(file).unwrap(),
        ImageKind::Linux(_) => panic!("not wasm"),
    }
}

pub fn linux(image: &Image) -> &LinuxImage {
    match &image.kind {
        ImageKind::Linux(linux) => linux,
        ImageKind::Wasm { .. } => panic!("not Linux"),
    }
}

pub fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(sha2::Sha256::digest(bytes)))
}

pub fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// An entry of an archive.
#[derive(Clone)]
pub struct Item {
    pub header: Header,
    pub content: Vec<u8>,
    pub attributes: Vec<(String, Vec<u8>)>,
}

impl Item {
    pub fn new(kind: EntryType, path: &str, link: &str, content: &[u8]) -> Self {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(if kind == EntryType::Directory { 0o755 } else { 0o644 });
        header.set_size(content.len() as u64);
        header.set_uid(0);
        header.set_gid(0);
        // Not by `set_path`, which refuses what hostile archives have.
        let old = header.as_old_mut();
        old.name[..path.len()].copy_from_slice(path.as_bytes());
        old.linkname[..link.len()].copy_from_slice(link.as_bytes());
        Self { header, content: content.to_vec(), attributes: Vec::new() }
    }

    pub fn with(mut self, change: impl FnOnce(&mut Header)) -> Self {
        change(&mut self.header);
        self
    }

    pub fn attribute(mut self, name: &str, value: &[u8]) -> Self {
        self.attributes.push((name.to_owned(), value.to_vec()));
        self
    }
}

pub fn file(path: &str, content: &[u8]) -> Item {
    Item::new(EntryType::Regular, path, "", content)
}

pub fn directory(path: &str) -> Item {
    Item::new(EntryType::Directory, path, "", b"")
}

pub fn symlink(path: &str, target: &str) -> Item {
    Item::new(EntryType::Symlink, path, target, b"")
}

pub fn hard_link(path: &str, target: &str) -> Item {
    Item::new(EntryType::Link, path, target, b"")
}

pub fn tar_of(items: &[Item]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for item in items {
        if !item.attributes.is_empty() {
            let attributes = item.attributes.iter().map(|(name, value)| (name.as_str(), value.as_slice()));
            archive.append_pax_extensions(attributes).unwrap();
        }
        let mut header = item.header.clone();
        header.set_cksum();
        archive.append(&header, item.content.as_slice()).unwrap();
    }
    archive.into_inner().unwrap()
}

pub fn linux_config(layers: &[Vec<u8>], config: Value) -> Vec<u8> {
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let diff_ids: Vec<_> = layers.iter().map(|layer| digest(layer)).collect();
    let rootfs = json!({"type": "layers", "diff_ids": diff_ids});
    json!({"architecture": architecture, "os": "linux", "rootfs": rootfs, "config": config})
        .to_string()
        .into_bytes()
}

/// Writes an OCI layout with one image, whose layers are these archives.
pub fn write_layout(dir: &Path, layers: &[Vec<u8>]) {
    write_layout_with(dir, layers, &linux_config(layers, json!({"Cmd": ["sh"]})));
}

pub fn write_layout_with(dir: &Path, layers: &[Vec<u8>], config: &[u8]) {
    fs::create_dir_all(dir.join("blobs/sha256")).unwrap();
    let add = |kind: &str, bytes: &[u8]| {
        let digest = digest(bytes);
        fs::write(dir.join("blobs").join(digest.replace(':', "/")), bytes).unwrap();
        json!({"mediaType": kind, "digest": digest, "size": bytes.len()})
    };
    let config = add(IMAGE_CONFIG, config);
    let layers: Vec<_> = layers.iter().map(|layer| add(GZIP_LAYER, &gzip(layer))).collect();
    let manifest = json!({"schemaVersion": 2, "config": config, "layers": layers}).to_string();
    let manifest = add("application/vnd.oci.image.manifest.v1+json", manifest.as_bytes());
    let index = json!({"schemaVersion": 2, "manifests": [manifest]}).to_string();
    fs::write(dir.join("index.json"), index).unwrap();
}

pub fn import_layers(store: &ImageStore, name: &str, layers: &[Vec<u8>]) -> Result<Image, PullError> {
    let dir = tempfile::tempdir().unwrap();
    write_layout(dir.path(), layers);
    Ok(store.import_archive(dir.path(), Some(name))?.remove(0))
}

/// Runs a program and returns what it prints.
#[track_caller]
pub fn run(program: &str, args: &[&str]) -> String {
    let output =
        Command::new(program).args(args).output().unwrap_or_else(|error| panic!("{program}: {error}"));
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {args:?}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}

pub fn entries(dir: &Path) -> usize {
    fs::read_dir(dir).unwrap().count()
}
