//! Index entries on disk, one file per image, and the directories of the store.
//!
//! Files are replaced atomically, and content is in place before the entry that refers to it. So a damaged
//! file costs one image, and a crash costs none.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use naru_files::durable::{self, Flush};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::{
    image::{Image, ImageKind, LinuxImage, WasmLayout},
    manifest::{LinuxConfig, RunConfig},
};

/// How long an interrupted download is kept for resuming.
const PARTIAL_LIFETIME: Duration = Duration::from_hours(24);

/// An image's record in the store. If two records claim the same name after a crash, the higher `sequence` wins.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Record {
    pub digest: String,
    /// The digest of the Wasm file, or of a Linux image's config.
    pub content_digest: String,
    pub content_size: u64,
    pub size: u64,
    pub names: Vec<String>,
    pub repo_digests: Vec<String>,
    #[serde(flatten)]
    pub run: RunConfig,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub linux: Option<LinuxConfig>,
    pub layout: WasmLayout,
    /// The original manifest, config and layers, for pushing and saving. Empty for imported Wasm files.
    pub blobs: Vec<Blob>,
    /// Whether it came without credentials. Only then may images of other repositories use its content.
    pub is_public: bool,
    pub sequence: u64,
    /// The namespaces of the tenants whose quotas count the image.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub tenants: BTreeSet<String>,
    /// The unpacked size in bytes of each archive, by its digest. Only tenants' images are measured.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unpacked: BTreeMap<String, u64>,
    /// The size in bytes of each file of machine code that was compiled from the image for a tenant, by its key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub code: BTreeMap<String, u64>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Blob {
    pub digest: String,
    pub size: u64,
}

impl Record {
    pub(crate) fn image(&self, dirs: &StoreDirs) -> Image {
        let kind = match &self.linux {
            None => ImageKind::Wasm { file: dirs.blob(&self.content_digest), layout: self.layout },
            Some(config) => ImageKind::Linux(LinuxImage::new(config, dirs)),
        };
        let has_program =
            self.linux.is_none() && matches!(self.layout, WasmLayout::Program | WasmLayout::ProgramWithFiles);
        let is_extracted =
            !self.blobs.is_empty() && self.blobs.iter().all(|blob| blob.digest != self.content_digest);
        Image {
            digest: self.digest.clone(),
            content_digest: self.content_digest.clone(),
            names: self.names.clone(),
            repo_digests: self.repo_digests.clone(),
            size: self.size + self.unpacked.values().sum::<u64>(),
            kind,
            is_bare_module: has_program && !is_extracted,
            entrypoint: self.run.entrypoint.clone(),
            cmd: self.run.cmd.clone(),
            env: self.run.env.clone(),
            working_dir: self.run.working_dir.clone(),
            user: self.run.user.clone(),
            volumes: self.run.volumes.clone(),
            naru_labels: self.run.naru_labels.clone(),
        }
    }

    /// The files that the image needs. One may be listed twice.
    pub(crate) fn content(&self) -> impl Iterator<Item = (&str, u64)> {
        let blobs = self.blobs.iter().map(|blob| (blob.digest.as_str(), blob.size));
        blobs.chain([(self.content_digest.as_str(), self.content_size)])
    }

    /// The unpacked layers that the image needs.
    pub(crate) fn diff_ids(&self) -> impl Iterator<Item = &str> {
        self.linux.iter().flat_map(|linux| &linux.layers).map(|layer| layer.diff_id.as_str())
    }

    /// Writes the entry. It is flushed to disk when this returns.
    pub(crate) fn write(&self, dirs: &StoreDirs) -> io::Result<()> {
        dirs.write(&dirs.record(&self.digest), &serde_json::to_vec(self)?)
    }

    /// Reads all valid entries, the oldest first. Damaged ones are logged and deleted.
    pub(crate) fn read_all(dirs: &StoreDirs) -> io::Result<Vec<Self>> {
        let mut records = Vec::new();
        for entry in fs::read_dir(&dirs.records)? {
            let path = entry?.path();
            if path.extension().is_none_or(|extension| extension != "json") {
                continue;
            }
            match Self::read(&path, dirs) {
                Ok(record) => records.push(record),
                Err(reason) => {
                    tracing::warn!(entry = %path.display(), reason, "an image's entry is damaged; deleted it");
                    fs::remove_file(&path)?;
                }
            }
        }
        records.sort_by_key(|record| record.sequence);
        Ok(records)
    }

    fn read(path: &Path, dirs: &StoreDirs) -> Result<Self, String> {
        let bytes = fs::read(path).map_err(|error| error.to_string())?;
        let record: Self = serde_json::from_slice(&bytes).map_err(|error| error.to_string())?;
        let digests = record.content().map(|(digest, _)| digest).chain(record.diff_ids());
        if !digests.chain([record.digest.as_str()]).all(is_digest) {
            return Err("it contains an invalid digest".to_owned());
        }
        if dirs.record(&record.digest) != path {
            return Err(format!("it is for the image {} instead of the one in its file name", record.digest));
        }
        for (digest, size) in record.content() {
            match fs::metadata(dirs.blob(digest)).map(|metadata| metadata.len()) {
                Ok(length) if length == size => {}
                Ok(length) => return Err(format!("its content has {length} bytes instead of {size}")),
                Err(error) => return Err(format!("its content is missing: {error}")),
            }
        }
        Ok(record)
    }
}

/// The directories of an image store.
#[derive(Debug)]
pub(crate) struct StoreDirs {
    pub records: PathBuf,
    pub blobs: PathBuf,
    /// The directory for partial downloads, and for finished blobs of incomplete images.
    pub partials: PathBuf,
    /// A directory for each unpacked layer, named after its diff ID.
    pub layers: PathBuf,
    temporaries: PathBuf,
    next: AtomicU64,
}

impl StoreDirs {
    /// Creates missing directories, and removes temporary files of an earlier process and old downloads.
    pub(crate) fn prepare(root: &Path) -> io::Result<Self> {
        let dirs = Self {
            records: root.join("images"),
            blobs: root.join("blobs").join("sha256"),
            partials: root.join("partial"),
            layers: root.join("layers"),
            temporaries: root.join("tmp"),
            next: AtomicU64::new(0),
        };
        if dirs.temporaries.exists() {
            naru_files::guest_files::remove(&dirs.temporaries)?;
        }
        for dir in [&dirs.records, &dirs.blobs, &dirs.partials, &dirs.layers, &dirs.temporaries] {
            durable::create_dirs(dir, 0o777)?;
        }
        // Layers have set-uid programs, which users of this host must not reach.
        for dir in [&dirs.layers, &dirs.temporaries] {
            fs::set_permissions(dir, fs::Permissions::from_mode(0o700))?;
        }
        for entry in fs::read_dir(&dirs.partials)? {
            let entry = entry?;
            let age = entry.metadata()?.modified()?.elapsed().unwrap_or_default();
            if age > PARTIAL_LIFETIME {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(dirs)
    }

    pub(crate) fn temporary(&self) -> PathBuf {
        self.temporaries.join(self.next.fetch_add(1, Ordering::Relaxed).to_string())
    }

    /// Replaces a file of the store, which several pulls may do at once. It is on disk when this returns.
    pub(crate) fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        durable::replace_via(&self.temporary(), path, 0o666, Flush::ToDisk, |file| file.write_all(bytes))
    }

    pub(crate) fn blob(&self, digest: &str) -> PathBuf {
        self.blobs.join(hexadecimal(digest))
    }

    /// The path of a verified blob whose image is still incomplete.
    pub(crate) fn partial(&self, digest: &str) -> PathBuf {
        self.partials.join(hexadecimal(digest))
    }

    /// The path of a partial, unverified download from `source`.
    pub(crate) fn download(&self, digest: &str, source: &str) -> PathBuf {
        self.partial(digest).with_extension(hex::encode(Sha256::digest(source)))
    }

    /// The path of an empty file that says that `source` has delivered the whole blob.
    pub(crate) fn receipt(&self, digest: &str, source: &str) -> PathBuf {
        self.download(digest, &format!("receipt of {source}"))
    }

    pub(crate) fn layer(&self, diff_id: &str) -> PathBuf {
        self.layers.join(hexadecimal(diff_id))
    }

    /// The directory of a Wasm image's extracted files.
    pub(crate) fn files(&self, image: &str) -> PathBuf {
        self.layer(image).with_extension("files")
    }

    /// The directory that containers mount as an image volume.
    pub(crate) fn volume(&self, image: &str) -> PathBuf {
        self.layer(image).with_extension("volume")
    }

    pub(crate) fn record(&self, digest: &str) -> PathBuf {
        self.records.join(format!("{}.json", hexadecimal(digest)))
    }

    /// Opens a blob of a stored image, or of an image that is being pulled.
    pub(crate) fn open(&self, digest: &str) -> io::Result<File> {
        let missing = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
        match File::open(self.blob(digest)) {
            // Another pull may move the file from one directory to the other between the two attempts.
            Err(error) if missing(&error) => match File::open(self.partial(digest)) {
                Err(error) if missing(&error) => File::open(self.blob(digest)),
                result => result,
            },
            result => result,
        }
    }
}

/// The digest that names these bytes: `sha256:…`.
pub fn content_digest(bytes: &[u8]) -> String {
    use sha2::Digest as _;
    format!("sha256:{}", hex::encode(sha2::Sha256::digest(bytes)))
}

/// Whether the text is `sha256:` with 64 lower-case hexadecimal digits. Only such texts are used as file
/// names.
pub(crate) fn is_digest(text: &str) -> bool {
    text.strip_prefix("sha256:").is_some_and(|hex| {
        hex.len() == 64 && hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    })
}

fn hexadecimal(digest: &str) -> &str {
    digest.strip_prefix("sha256:").unwrap_or(digest)
}
