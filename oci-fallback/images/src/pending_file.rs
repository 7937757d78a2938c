//! Receives a file into the store. It is hashed while it is written, and visible only once it is complete.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Write},
    path::PathBuf,
    sync::Arc,
};

use sha2::{Digest, Sha256};

use crate::{
    Image, ImageStore, PullError, archive,
    image::WasmLayout,
    manifest::RunConfig,
    record::{Record, StoreDirs},
    reference::check_pin,
    unpack::check_space,
};

/// The first four bytes of every WebAssembly module or component.
pub(crate) const MAGIC: &[u8] = b"\0asm";

/// A file that is being received. If dropped early, it is removed.
pub struct PendingFile {
    store: ImageStore,
    dirs: Arc<StoreDirs>,
    path: PathBuf,
    file: File,
    hash: Sha256,
    head: Vec<u8>,
    size: u64,
    stored_layers: Vec<String>,
}

impl PendingFile {
    pub(crate) fn new(store: ImageStore, dirs: Arc<StoreDirs>) -> io::Result<Self> {
        let path = dirs.temporary();
        let file = File::create_new(&path)?;
        Ok(Self {
            store,
            dirs,
            path,
            file,
            hash: Sha256::new(),
            head: Vec::new(),
            size: 0,
            stored_layers: Vec::new(),
        })
    }

    /// Lets the archive of a namespace's image lack these layers, if another image of that namespace has them.
    pub fn use_stored_layers(&mut self, digests: Vec<String>) {
        self.stored_layers = digests;
    }

    pub fn size(&self) -> u64 {
        self.size
    }

    pub(crate) fn path(&self) -> &std::path::Path {
        &self.path
    }

    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.store.tenant().is_some() {
            check_space(&self.path, &self.store.settings().limits)?;
        }
        self.file.write_all(bytes)?;
        self.hash.update(bytes);
        self.size += bytes.len() as u64;
        if self.head.len() < MAGIC.len() {
            let missing = MAGIC.len() - self.head.len();
            self.head.extend_from_slice(&bytes[..missing.min(bytes.len())]);
        }
        Ok(())
    }

    /// Adds the received Wasm file, or the image of the received archive, to the store under `name`.
    ///
    /// # Errors
    /// The file is neither Wasm nor an image archive, or its digest is not `expected`.
    pub fn finish(mut self, name: &str, expected: Option<&str>) -> Result<Image, PullError> {
        if self.head != MAGIC && archive::is_archive(&self.path)? {
            self.check_digest(name, expected)?;
            let imported = archive::import(&self.store, &self.path, Some(name), &self.stored_layers);
            self.store.remove_uncharged()?;
            return Ok(imported?.remove(0));
        }
        let verified = self.verify(name, expected)?;
        let (digest, size) = (verified.digest.clone(), verified.size);
        check_pin(name, &digest)?;
        let store = verified.pending.store.clone();
        let record = Record {
            digest: digest.clone(),
            content_digest: digest,
            content_size: size,
            size,
            names: vec![name.to_owned()],
            repo_digests: Vec::new(),
            run: RunConfig::default(),
            linux: None,
            layout: WasmLayout::Program,
            blobs: Vec::new(),
            is_public: true,
            sequence: 0,
            tenants: BTreeSet::new(),
            unpacked: BTreeMap::new(),
            code: BTreeMap::new(),
        };
        store.file(record, Some(verified))
    }

    /// Checks the content and flushes it to disk, still under its temporary name.
    pub(crate) fn verify(mut self, name: &str, expected: Option<&str>) -> Result<VerifiedFile, PullError> {
        let digest = self.check_digest(name, expected)?;
        if self.head != MAGIC {
            let reason = if self.size == 0 {
                "the file is empty".to_owned()
            } else {
                "not a WebAssembly file: it does not begin with the bytes 00 61 73 6d".to_owned()
            };
            return Err(PullError::Invalid { image: name.to_owned(), reason });
        }
        self.file.sync_all()?;
        Ok(VerifiedFile { digest, size: self.size, pending: self })
    }

    fn check_digest(&mut self, name: &str, expected: Option<&str>) -> Result<String, PullError> {
        let digest = format!("sha256:{}", hex::encode(self.hash.finalize_reset()));
        match expected.filter(|expected| *expected != digest) {
            None => Ok(digest),
            Some(expected) => {
                let reason = format!("the content's digest is {digest} instead of {expected}");
                Err(PullError::Invalid { image: name.to_owned(), reason })
            }
        }
    }
}

/// Content that was verified and flushed to disk, but has its temporary name.
pub(crate) struct VerifiedFile {
    pub digest: String,
    pub size: u64,
    pending: PendingFile,
}

impl VerifiedFile {
    /// Moves the content to its final place. Call it with the index locked, so that a removal cannot interfere, and
    /// flush the directory afterwards.
    pub(crate) fn move_into_store(self) -> io::Result<()> {
        fs::rename(&self.pending.path, self.pending.dirs.blob(&self.digest))
    }
}

impl Drop for PendingFile {
    fn drop(&mut self) {
        // After `verify`, the file no longer exists under this name.
        let _ = fs::remove_file(&self.path);
    }
}
