//! An incomplete image: its manifest and config are stored, and its layers may still be downloading.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read as _},
};

use crate::{
    Image, ImageStore, LinuxImage, PullError,
    image::WasmLayout,
    manifest::{Content, IMAGE_CONFIGS, Layer, LinuxConfig, Manifest},
    pending_file::VerifiedFile,
    record::{Blob, Record, content_digest},
    survey::{Archives, MAX_WASM, Survey, is_wasm, may_be_wasm},
};

/// The names of an image, locally and in registries.
pub(crate) struct Names {
    pub names: Vec<String>,
    pub repo_digests: Vec<String>,
    /// Whether the image came without credentials.
    pub is_public: bool,
}

pub(crate) struct Draft {
    store: ImageStore,
    /// The name used in error messages.
    name: String,
    manifest: Manifest,
    content: Content,
    record: Record,
}

impl Draft {
    /// `bytes` is the manifest as received. The config must already be stored.
    pub(crate) fn new(
        store: ImageStore,
        name: String,
        bytes: &[u8],
        manifest: Manifest,
        names: Names,
    ) -> Result<Self, PullError> {
        let mut config = Vec::new();
        store.dirs().open(&manifest.config.digest)?.read_to_end(&mut config)?;
        let (content, run) = manifest
            .interpret(&config, &store.settings().platform())
            .map_err(|reason| PullError::Unsupported { image: name.clone(), reason })?;
        let digest = store_document(&store, bytes)?;
        let blobs = manifest.layers.iter().chain([&manifest.config]);
        let mut blobs: Vec<_> =
            blobs.map(|blob| Blob { digest: blob.digest.clone(), size: blob.size }).collect();
        blobs.push(Blob { digest: digest.clone(), size: bytes.len() as u64 });
        let record = Record {
            digest,
            content_digest: manifest.config.digest.clone(),
            content_size: manifest.config.size,
            size: manifest.layers.iter().map(|layer| layer.size).sum(),
            names: names.names,
            repo_digests: names.repo_digests,
            run,
            linux: None,
            layout: WasmLayout::Program,
            blobs,
            is_public: names.is_public,
            sequence: 0,
            tenants: BTreeSet::new(),
            unpacked: BTreeMap::new(),
            code: BTreeMap::new(),
        };
        Self { store, name, manifest, content, record }.checked()
    }

    /// Treats an image for Linux as one for another processor, because its index says so.
    pub(crate) fn foreign(mut self, reason: String) -> Result<Self, PullError> {
        if matches!(self.content, Content::Linux(_) | Content::ForeignLinux(_)) {
            self.content = Content::ForeignLinux(reason);
        }
        self.checked()
    }

    /// Refuses an image for another processor before its download, if it cannot be WebAssembly.
    fn checked(self) -> Result<Self, PullError> {
        match &self.content {
            Content::ForeignLinux(reason) if self.record.size > MAX_WASM => Err(self.unsupported(reason)),
            _ => Ok(self),
        }
    }

    /// The layers of a Linux image, in the order of the manifest. Empty for other images.
    pub(crate) fn linux_layers(&self) -> &[Layer] {
        match &self.content {
            Content::Linux(linux) => &linux.layers,
            Content::WasmLayer(_)
            | Content::WasmArchive
            | Content::SpinArtifact(_)
            | Content::ForeignLinux(_) => &[],
        }
    }

    pub(crate) fn diff_ids(&self) -> Vec<String> {
        self.linux_layers().iter().map(|layer| layer.diff_id.clone()).collect()
    }

    /// Checks a tenant's quota against all sizes that are known so far.
    pub(crate) fn admit(&self) -> Result<(), PullError> {
        let linux = if let Content::Linux(linux) = &self.content { Some(linux.clone()) } else { None };
        self.store.admit(&Record { linux, ..self.record.clone() })
    }

    /// Unpacks the layers of a Linux image where that is possible, after checking a tenant's quota against the unpacked size
    /// of any image. All layers must already be stored.
    pub(crate) fn unpack(&mut self) -> Result<(), PullError> {
        let layers: Vec<_> = match self.content {
            Content::Linux(_) => self.manifest.layers.iter().collect(),
            _ => self.manifest.archives(),
        };
        let digests: Vec<_> = layers.into_iter().map(|layer| layer.digest.as_str()).collect();
        self.store.measure(&mut self.record, &digests)?;
        self.admit()?;
        let mut layers = self.linux_layers().iter().filter(|_| self.store.cannot_unpack_reason().is_none());
        layers.try_for_each(|layer| self.store.unpack_layer(&self.name, layer))
    }

    /// The image as far as its config describes it. One for Linux counts as WebAssembly if its command line suggests that.
    pub(crate) fn describe(mut self) -> Image {
        let suggests_wasm = self.record.size <= MAX_WASM
            && self.record.run.program().is_none_or(|search| search.word.ends_with(".wasm"));
        if !suggests_wasm && let Content::Linux(linux) = self.content {
            self.record.linux = Some(linux);
        }
        self.record.image(self.store.dirs())
    }

    /// Adds the image to the index. All layers must already be stored.
    pub(crate) fn finish(mut self) -> Result<Image, PullError> {
        let mut survey = None;
        match &self.content {
            Content::Linux(linux) => {
                if self.needs_survey(linux) {
                    survey = self.survey_of_linux()?;
                }
                self.record.linux = survey.is_none().then(|| linux.clone());
            }
            Content::ForeignLinux(reason) => {
                survey = Some(self.survey_of_linux()?.ok_or_else(|| self.unsupported(reason))?);
            }
            Content::WasmLayer(digest) => {
                self.check_wasm(digest)?;
                let layer = self.manifest.layers.iter().find(|layer| layer.digest == *digest);
                self.record.content_size = layer.map(|layer| layer.size).unwrap_or_default();
                self.record.content_digest.clone_from(digest);
                // The further layers of an artifact are not a root file system.
                let is_artifact = !IMAGE_CONFIGS.contains(&self.manifest.config.media_type.as_str());
                if !is_artifact && !self.manifest.archives().is_empty() {
                    self.record.layout = WasmLayout::ProgramWithFiles;
                }
            }
            Content::SpinArtifact(application) => {
                self.record.layout = WasmLayout::SpinArtifact;
                self.record.content_size = application.size;
                self.record.content_digest.clone_from(&application.digest);
            }
            Content::WasmArchive => survey = Some(self.archives().survey(&self.record.run)?),
        }
        let extracted = survey.map(|survey| self.adopt(&survey)).transpose()?.flatten();
        self.store.file(self.record, extracted)
    }

    /// Records the layout, and extracts the image's own program, if it has one.
    fn adopt(&mut self, survey: &Survey) -> Result<Option<VerifiedFile>, PullError> {
        self.record.layout = survey.layout;
        let Some(program) = &survey.program else { return Ok(None) };
        let file = self.archives().extract(program)?;
        self.record.content_size = file.size;
        self.record.content_digest.clone_from(&file.digest);
        Ok(Some(file))
    }

    /// Whether only its archives can show that an image for this host is not WebAssembly.
    fn needs_survey(&self, linux: &LinuxConfig) -> bool {
        // A stored image keeps its kind, because containers may be using its layers.
        let is_known = self.store.record(&self.record.digest).is_ok_and(|known| known.linux.is_some());
        if is_known || self.record.size > MAX_WASM {
            return false;
        }
        self.store.cannot_unpack_reason().is_some()
            || may_be_wasm(&LinuxImage::new(linux, self.store.dirs()).layers, &self.record.run)
    }

    /// The survey of an image for Linux, if that shows that it is WebAssembly.
    fn survey_of_linux(&self) -> Result<Option<Survey>, PullError> {
        match self.archives().survey(&self.record.run) {
            Ok(survey) => Ok(Some(survey).filter(|survey| survey.overrides_platform(&self.record.run))),
            // Linux images may exceed the limits of Wasm images.
            Err(PullError::Invalid { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn archives(&self) -> Archives<'_> {
        Archives { store: &self.store, name: &self.name, layers: self.manifest.archives() }
    }

    fn check_wasm(&self, digest: &str) -> Result<(), PullError> {
        if is_wasm(&mut self.store.dirs().open(digest)?)? {
            return Ok(());
        }
        Err(PullError::Invalid {
            image: self.name.clone(),
            reason: "its layer is not a WebAssembly file".to_owned(),
        })
    }

    fn unsupported(&self, reason: &str) -> PullError {
        PullError::Unsupported { image: self.name.clone(), reason: reason.to_owned() }
    }
}

/// Stores a manifest or config beside the downloaded blobs, and returns its digest.
pub(crate) fn store_document(store: &ImageStore, bytes: &[u8]) -> io::Result<String> {
    let digest = content_digest(bytes);
    if store.content_size(&digest).is_none() {
        store.dirs().write(&store.dirs().partial(&digest), bytes)?;
    }
    Ok(digest)
}
