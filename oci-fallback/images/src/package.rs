//! An image as registries and archives take it: a manifest, and the content that it refers to.

use std::io::Read;

use serde_json::json;

use crate::{
    ImageStore, Lease, PullError,
    draft::store_document,
    manifest::{Descriptor, Document, Manifest, OCI_MANIFEST, WASM_CONFIGS, WASM_LAYERS},
    record::Record,
};

pub(crate) struct Package {
    pub record: Record,
    /// The manifest's raw bytes.
    pub bytes: Vec<u8>,
    pub digest: String,
    pub manifest: Manifest,
    _lease: Lease,
}

impl Package {
    pub(crate) fn of(store: &ImageStore, reference: &str) -> Result<Self, PullError> {
        let record = store.record(reference)?;
        let mut leased = vec![record.digest.clone()];
        let bytes = if record.blobs.is_empty() {
            let (bytes, config) = wasm_artifact(store, &record)?;
            leased.push(config);
            bytes
        } else {
            let mut bytes = Vec::new();
            store.dirs().open(&record.digest)?.read_to_end(&mut bytes)?;
            bytes
        };
        let lease = store.lease_all(leased);
        let invalid = |reason| PullError::Invalid { image: reference.to_owned(), reason };
        let Document::Image(manifest) = Document::parse(&bytes).map_err(invalid)? else {
            return Err(invalid("its manifest is an index".to_owned()));
        };
        let digest = store_document(store, &bytes)?;
        Ok(Self { record, bytes, digest, manifest, _lease: lease })
    }

    /// The layers and the config, without duplicates.
    pub(crate) fn blobs(&self) -> Vec<Descriptor> {
        let mut blobs: Vec<Descriptor> = Vec::new();
        for blob in self.manifest.layers.iter().chain([&self.manifest.config]) {
            if !blobs.iter().any(|known| known.digest == blob.digest) {
                blobs.push(blob.clone());
            }
        }
        blobs
    }
}

/// Wraps an imported Wasm file as a CNCF Wasm artifact, deterministically. Returns the manifest and the digest of the
/// config, which is stored temporarily.
fn wasm_artifact(store: &ImageStore, record: &Record) -> Result<(Vec<u8>, String), PullError> {
    let mut head = [0; 8];
    store.dirs().open(&record.content_digest)?.read_exact(&mut head)?;
    // Modules have version 1. Components have their own version, and a marker in the field's last two bytes.
    let os = if head[6] == 0 { "wasip1" } else { "wasip2" };
    let config =
        json!({"architecture": "wasm", "os": os, "layerDigests": [record.content_digest]}).to_string();
    let digest = store_document(store, config.as_bytes())?;
    let (file, size) = (&record.content_digest, record.content_size);
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": OCI_MANIFEST,
        "config": {"mediaType": WASM_CONFIGS[0], "digest": digest, "size": config.len()},
        "layers": [{"mediaType": WASM_LAYERS[0], "digest": file, "size": size}],
    });
    Ok((manifest.to_string().into_bytes(), digest))
}
