//! Makes a new Linux image by adding layers to a stored one. Nothing of either image is run or unpacked.
//!
//! Specification: <https://github.com/opencontainers/image-spec/blob/v1.1.1/config.md>

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, BufReader, BufWriter, Seek as _, Write},
    path::Path,
};

use flate2::{Compression, write::GzEncoder};
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use crate::{
    ImageStore, PullError,
    archive::{add, add_manifest, path_of, saved_manifest},
    entries::{invalid, read_entries},
    manifest::{OCI_LAYER, OCI_MANIFEST, archive_path},
    package::Package,
    record::{Blob, content_digest},
};

const DOCKER_LAYER: &str = "application/vnd.docker.image.rootfs.diff.tar.gzip";
const BUFFER_BYTES: usize = 256 << 10;

/// A compressed layer in a file. Equal content gives an equal digest.
pub struct PackedLayer {
    file: File,
    blob: Blob,
    diff_id: String,
}

/// Hashes and counts the bytes that it passes on.
struct DigestWriter<W> {
    inner: W,
    hash: Sha256,
    size: u64,
}

impl PackedLayer {
    /// Compresses the tar archive that `write` produces into `file`, which must be empty and readable. Blocks.
    pub fn pack<E: From<io::Error>>(
        file: File,
        write: impl FnOnce(&mut dyn Write) -> Result<(), E>,
    ) -> Result<Self, E> {
        let encoder = GzEncoder::new(DigestWriter::new(file), Compression::fast());
        let mut archive = BufWriter::with_capacity(BUFFER_BYTES, DigestWriter::new(encoder));
        write(&mut archive)?;
        let (encoder, plain) = archive.into_inner().map_err(io::IntoInnerError::into_error)?.finish();
        let (mut file, blob) = encoder.finish()?.finish();
        file.rewind()?;
        Ok(Self { file, blob, diff_id: plain.digest })
    }

    /// A tar archive that gzip has compressed already. `diff_id` is its digest before that. Blocks.
    pub fn of_gzip(mut file: File, diff_id: String) -> io::Result<Self> {
        let mut hashed = DigestWriter::new(io::sink());
        io::copy(&mut BufReader::with_capacity(BUFFER_BYTES, &file), &mut hashed)?;
        file.rewind()?;
        Ok(Self { file, blob: hashed.finish().1, diff_id })
    }
}

impl ImageStore {
    /// The paths of the files and links in the Linux image with this digest that `is_wanted` accepts, such as `usr/bin/env`.
    /// Decompresses all of its layers. Blocks.
    pub fn find_files(
        &self,
        image: &str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<BTreeSet<String>, PullError> {
        let mut paths = BTreeSet::<String>::new();
        for layer in &Package::of(self, image)?.manifest.layers {
            let mut added = Vec::new();
            read_entries(self.dirs().open(&layer.digest)?, &self.settings().limits, |entry, _| {
                let path = archive_path(&String::from_utf8_lossy(&entry.path_bytes()));
                let (dir, name) = path.rsplit_once('/').unwrap_or(("", &path));
                if let Some(hidden) = name.strip_prefix(".wh.") {
                    let hidden = Path::new(dir).join(if hidden == ".wh..opq" { "" } else { hidden });
                    paths.retain(|lower| !Path::new(lower).starts_with(&hidden));
                } else if !entry.header().entry_type().is_dir() && is_wanted(&path) {
                    added.push(path);
                }
                Ok(())
            })?;
            paths.extend(added);
        }
        Ok(paths)
    }

    /// Writes an OCI archive of the Linux image `base` with `layers` on top. `settings` replace the fields of the same
    /// names in its config's `config`, such as `Env` and `Cmd`. Blocks.
    pub fn save_extended(
        &self,
        base: &str,
        layers: Vec<PackedLayer>,
        settings: Map<String, Value>,
        to: impl Write,
    ) -> Result<(), PullError> {
        let package = Package::of(self, base)?;
        let config = self.dirs().open(&package.manifest.config.digest)?;
        let config = extended_config(config, &layers, settings)?;

        let gzip = format!("{OCI_LAYER}+gzip");
        let (mut archive, mut written, mut described) = (tar::Builder::new(to), BTreeSet::new(), Vec::new());
        let mut append = |media_type: &str, blob: Blob, file: File| {
            if written.insert(blob.digest.clone()) {
                add(&mut archive, &path_of(&blob.digest), blob.size, file)?;
            }
            described.push((media_type.to_owned(), blob));
            io::Result::Ok(())
        };
        for layer in &package.manifest.layers {
            let media_type = if layer.media_type == DOCKER_LAYER { &gzip } else { &layer.media_type };
            let blob = Blob { digest: layer.digest.clone(), size: layer.size };
            append(media_type, blob, self.dirs().open(&layer.digest)?)?;
        }
        for layer in layers {
            append(&gzip, layer.blob, layer.file)?;
        }
        let blob = Blob { digest: content_digest(&config), size: config.len() as u64 };
        add(&mut archive, &path_of(&blob.digest), blob.size, config.as_slice())?;
        add_manifest(&mut archive, OCI_MANIFEST, &saved_manifest(&blob, &described))?;
        Ok(archive.into_inner()?.flush()?)
    }
}

fn extended_config(base: File, layers: &[PackedLayer], settings: Map<String, Value>) -> io::Result<Vec<u8>> {
    let mut config: Map<String, Value> = serde_json::from_reader(BufReader::new(base))?;
    // The history is optional, and would have to match the layers.
    config.remove("history");
    let rootfs = config.get_mut("rootfs");
    let diff_ids = rootfs.and_then(|rootfs| rootfs.get_mut("diff_ids")).and_then(Value::as_array_mut);
    let diff_ids = diff_ids.ok_or_else(|| invalid("the base image's config lists no layers"))?;
    diff_ids.extend(layers.iter().map(|layer| json!(layer.diff_id)));
    let mut merged = config.get("config").and_then(Value::as_object).cloned().unwrap_or_default();
    merged.extend(settings);
    config.insert("config".into(), Value::Object(merged));
    Ok(serde_json::to_vec(&config)?)
}

impl<W> DigestWriter<W> {
    fn new(inner: W) -> Self {
        Self { inner, hash: Sha256::new(), size: 0 }
    }

    fn finish(self) -> (W, Blob) {
        let digest = format!("sha256:{}", hex::encode(self.hash.finalize()));
        (self.inner, Blob { digest, size: self.size })
    }
}

impl<W: Write> Write for DigestWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.inner.write(bytes)?;
        self.hash.update(&bytes[..length]);
        self.size += length as u64;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
