//! A program that has been read and checked.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use naru_application::{secret_scopes::SecretScopes, workerd::Workerd};
use naru_model::image_name;
use naru_wasm_spin::CronTrigger;

use super::{
    archive::SplitArchive,
    data_use::{DataUse, Trigger, WorkerdUse},
    missing::Missing,
};

/// A program as it was when it was loaded. Clones share the content.
#[derive(Clone)]
pub struct Program {
    pub(super) name: String,
    pub(super) content: Content,
    pub(super) uses_sqlite: bool,
    pub(super) uses_blobs: bool,
    /// `None` for an image, which is not read.
    pub(super) trigger: Option<Trigger>,
    pub(super) crons: Vec<CronTrigger>,
    pub(super) missing: Vec<Missing>,
    pub(super) needs_nats: bool,
    /// The keys of other hosts' files that restrict access to its assets, each with its file.
    pub(crate) access_keys: BTreeMap<String, String>,
    /// The address from which the page of its assets loads their scripts, if that is absolute.
    pub(crate) script_origin: Option<String>,
    pub(super) secret_scopes: SecretScopes,
    /// For a Linux image that was built: the ports that a manifest publishes.
    pub(crate) published_ports: Vec<u16>,
}

/// The form in which a program reaches a cluster.
#[derive(Clone)]
pub enum Content {
    /// A WebAssembly file, or an archive with the image `digest`.
    Local {
        digest: String,
        bytes: Bytes,
        is_archive: bool,
        is_spin: bool,
    },
    /// A Linux image that was built.
    Linux(Arc<SplitArchive>),
    Workerd(Arc<WorkerdImages>),
    /// The name of an image in the cluster or in a registry.
    Image(String),
}

/// The images of a Worker on workerd.
pub struct WorkerdImages {
    /// The Linux image.
    pub archive: SplitArchive,
    pub sidecar: Program,
    /// It lacks the sidecar's image, whose name depends on the namespace.
    pub(super) settings: Workerd,
}

impl Program {
    /// The name of the file, application or image, changed so that it is valid for a Service.
    pub fn name(&self) -> String {
        self.name.clone()
    }

    /// `read_image` is called for a program that is only the name of an image.
    pub async fn data_use(&self, read_image: impl AsyncFnOnce(&str) -> DataUse) -> DataUse {
        match &self.content {
            Content::Image(name) => read_image(name.as_str()).await,
            Content::Linux(archive) => {
                DataUse::of_linux_image(&archive.image.volumes, &archive.image.exposed_ports)
                    .with_published_ports(&self.published_ports)
            }
            Content::Workerd(images) => DataUse::Workerd(WorkerdUse {
                settings: images.settings.clone(),
                sidecar_name: images.sidecar.name(),
                sidecar_digest: images.sidecar.digest().unwrap_or_default().into(),
            }),
            Content::Local { is_spin, .. } => DataUse::Wasm {
                sqlite: self.uses_sqlite,
                blobs: self.uses_blobs,
                is_spin: *is_spin,
                volumes: Vec::new(),
                trigger: self.trigger.unwrap_or(Trigger::Command),
                crons: self.crons.clone(),
                missing: self.missing.clone(),
                needs_nats: self.needs_nats,
                secret_scopes: self.secret_scopes.clone(),
            },
        }
    }

    /// The shared libraries that its native files lack, if it is a server that Naru has packed.
    pub(crate) fn missing_libraries(&self) -> &[Missing] {
        if matches!(self.content, Content::Linux(_)) { &self.missing } else { &[] }
    }

    /// Whether Naru calls the program for HTTP requests; `None` for an image. A command may still listen on a port.
    pub fn serves_http(&self) -> Option<bool> {
        self.trigger.map(Trigger::serves_http)
    }

    /// The value for a container's `image` in this namespace. For files, it changes whenever their content does.
    pub fn reference(&self, namespace: &str) -> String {
        match &self.content {
            Content::Image(name) => name.clone(),
            _ => image_name::namespaced(namespace, &self.name, self.digest().unwrap_or_default()),
        }
    }

    /// `None` for the name of an image.
    fn digest(&self) -> Option<&str> {
        match &self.content {
            Content::Local { digest, .. } => Some(digest),
            Content::Linux(archive) => Some(&archive.image.digest),
            Content::Workerd(images) => Some(&images.archive.image.digest),
            Content::Image(_) => None,
        }
    }

    pub fn content(&self) -> &Content {
        &self.content
    }
}
