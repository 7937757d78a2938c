//! A program in the form in which a build file has it: its images, and what its build has found out about it.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{Read as _, Seek as _},
    sync::Arc,
};

use anyhow::Context as _;
use naru_application::{secret_scopes::SecretScopes, workerd::Workerd};
use naru_wasm_spin::CronTrigger;
use serde::{Deserialize, Serialize};

use super::{
    archive::{Extent, SplitArchive},
    data_use::Trigger,
    loaded::{Content, Program, WorkerdImages},
    missing::Missing,
};

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredProgram {
    name: String,
    content: StoredContent,
    uses_sqlite: bool,
    uses_blobs: bool,
    trigger: Option<Trigger>,
    crons: Vec<CronTrigger>,
    missing: Vec<Missing>,
    needs_nats: bool,
    access_keys: BTreeMap<String, String>,
    script_origin: Option<String>,
    secret_scopes: SecretScopes,
    published_ports: Vec<u16>,
}

/// Each but the last has one image. A sidecar's comes before that of workerd.
#[derive(Serialize, Deserialize)]
enum StoredContent {
    Local { digest: String, is_archive: bool, is_spin: bool },
    Linux,
    Workerd { sidecar: Box<StoredProgram>, settings: Workerd },
    Image(String),
}

impl StoredProgram {
    /// Adds the program's images to `images`.
    pub fn new(program: &Program, images: &mut Vec<Extent>) -> Self {
        let program = program.clone();
        let (content, image) = match program.content {
            Content::Local { digest, bytes, is_archive, is_spin } => {
                (StoredContent::Local { digest, is_archive, is_spin }, Some(Extent::of_bytes(&bytes)))
            }
            Content::Linux(archive) => (StoredContent::Linux, Some(archive.original.clone())),
            Content::Workerd(both) => {
                let (sidecar, settings) = (Box::new(Self::new(&both.sidecar, images)), both.settings.clone());
                (StoredContent::Workerd { sidecar, settings }, Some(both.archive.original.clone()))
            }
            Content::Image(name) => (StoredContent::Image(name), None),
        };
        images.extend(image);
        Self {
            name: program.name,
            content,
            uses_sqlite: program.uses_sqlite,
            uses_blobs: program.uses_blobs,
            trigger: program.trigger,
            crons: program.crons,
            missing: program.missing,
            needs_nats: program.needs_nats,
            access_keys: program.access_keys,
            script_origin: program.script_origin,
            secret_scopes: program.secret_scopes,
            published_ports: program.published_ports,
        }
    }

    /// Undoes [`Self::new`]. Blocks.
    pub fn into_program(self, images: &mut dyn Iterator<Item = File>) -> anyhow::Result<Program> {
        let next = |images: &mut dyn Iterator<Item = File>| {
            let mut file = images.next().context("an image is missing")?;
            file.rewind()?;
            anyhow::Ok(file)
        };
        let content = match self.content {
            StoredContent::Local { digest, is_archive, is_spin } => {
                let mut bytes = Vec::new();
                next(images)?.read_to_end(&mut bytes)?;
                Content::Local { digest, bytes: bytes.into(), is_archive, is_spin }
            }
            StoredContent::Linux => Content::Linux(Arc::new(SplitArchive::of_file(next(images)?)?)),
            StoredContent::Workerd { sidecar, settings } => {
                let sidecar = sidecar.into_program(images)?;
                let archive = SplitArchive::of_file(next(images)?)?;
                Content::Workerd(Arc::new(WorkerdImages { archive, sidecar, settings }))
            }
            StoredContent::Image(name) => Content::Image(name),
        };
        Ok(Program {
            name: self.name,
            content,
            uses_sqlite: self.uses_sqlite,
            uses_blobs: self.uses_blobs,
            trigger: self.trigger,
            crons: self.crons,
            missing: self.missing,
            needs_nats: self.needs_nats,
            access_keys: self.access_keys,
            script_origin: self.script_origin,
            secret_scopes: self.secret_scopes,
            published_ports: self.published_ports,
        })
    }
}
