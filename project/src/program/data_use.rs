//! Finds out where a program may write data that must last, what calls it, and which imports it lacks.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use naru_application::{secret_scopes::SecretScopes, workerd::Workerd};
use naru_model::image_name;
use naru_oci_fallback::{Image, ImageFiles, ImageKind, WasmLayout};
use naru_wasi_shim::{Inspection, ModuleKind, is_blobstore, is_messaging, is_sqlite};
use naru_wasm_spin::{CronTrigger, LockedApplication};

use super::{file::read_file, missing::Missing};
use crate::checks::container_dir;

/// Where a program may write data that must last.
#[derive(Debug)]
pub enum DataUse {
    /// WebAssembly whose imports are known, with the absolute paths of its `VOLUME`s. The components of a Spin
    /// application see no volumes.
    Wasm {
        sqlite: bool,
        blobs: bool,
        is_spin: bool,
        volumes: Vec<String>,
        trigger: Trigger,
        crons: Vec<CronTrigger>,
        missing: Vec<Missing>,
        /// Whether it uses `wasmcloud:messaging`, and its pod has only one end of that.
        needs_nats: bool,
        secret_scopes: SecretScopes,
    },
    /// A WebAssembly image whose files this process cannot read.
    WasmImage,
    /// A Linux image, with the absolute paths of its `VOLUME`s, and its exposed TCP ports, the lowest first.
    Linux { volumes: Vec<String>, ports: Vec<u16> },
    /// A Worker on workerd, whose sidecar has all stores.
    Workerd(WorkerdUse),
    /// An image that this process cannot read.
    Unknown { reason: String },
}

/// The settings of a Worker on workerd, before its namespace is known.
#[derive(Debug, Clone)]
pub struct WorkerdUse {
    /// It lacks the sidecar's image.
    pub(super) settings: Workerd,
    pub(super) sidecar_name: String,
    pub(super) sidecar_digest: String,
}

impl WorkerdUse {
    #[cfg(test)]
    pub(crate) fn with(settings: Workerd) -> Self {
        Self {
            settings,
            sidecar_name: "sidecar".into(),
            sidecar_digest: format!("sha256:{}", "0".repeat(64)),
        }
    }

    pub(crate) fn settings_in(&self, namespace: &str) -> Workerd {
        let sidecar_image = image_name::namespaced(namespace, &self.sidecar_name, &self.sidecar_digest);
        Workerd { sidecar_image, ..self.settings.clone() }
    }
}

/// The kind of event that starts a WebAssembly program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Trigger {
    Http,
    /// The messages of a subscription. A Spin application may also serve HTTP.
    Messages {
        and_http: bool,
    },
    /// A wasmCloud workload whose service runs beside handlers of requests or messages.
    WithService {
        and_http: bool,
    },
    /// It is started once, and may listen on a socket.
    Command,
    /// There is no WebAssembly: the host serves the image's files.
    StaticSite,
}

impl Trigger {
    /// Whether Naru serves HTTP for the program.
    pub fn serves_http(self) -> bool {
        matches!(
            self,
            Self::Http
                | Self::StaticSite
                | Self::Messages { and_http: true }
                | Self::WithService { and_http: true }
        )
    }

    pub(super) fn of_file(inspection: &Inspection) -> Self {
        let is = |property: fn(ModuleKind) -> bool| inspection.kind.is_some_and(property);
        Self::new(is(ModuleKind::is_http), is(ModuleKind::is_message))
    }

    pub(super) fn of_application(locked: &LockedApplication) -> Self {
        if locked.separate_service().is_some() {
            return Self::WithService { and_http: locked.serves_http() };
        }
        Self::new(locked.serves_http(), locked.has_message_trigger())
    }

    fn new(has_http: bool, has_messages: bool) -> Self {
        match (has_http, has_messages) {
            (and_http, true) => Self::Messages { and_http },
            (true, false) => Self::Http,
            (false, false) => Self::Command,
        }
    }
}

impl DataUse {
    pub fn of_linux_image(volumes: &[String], exposed_ports: &[String]) -> Self {
        let ports = exposed_ports.iter().filter_map(|port| port.trim_end_matches("/tcp").parse().ok());
        let ports: BTreeSet<u16> = ports.filter(|port| *port != 0).collect();
        Self::Linux { volumes: absolute(volumes), ports: ports.into_iter().collect() }
    }

    /// Chooses the first of `published` that a Linux image exposes, or the very first if it exposes none. Any other may be
    /// that of a server for development, which the image's own command does not start.
    pub(crate) fn with_published_ports(mut self, published: &[u16]) -> Self {
        if let Self::Linux { ports, .. } = &mut self
            && let Some(port) =
                published.iter().copied().find(|port| ports.is_empty() || ports.contains(port))
        {
            *ports = vec![port];
        }
        self
    }

    /// `read_spin` is called for a Spin application, with the image's file and layout. Blocks.
    pub fn of_wasm_image(
        image: &Image,
        read_spin: impl FnOnce(&Path, WasmLayout) -> anyhow::Result<(LockedApplication, ImageFiles)>,
    ) -> anyhow::Result<Self> {
        let ImageKind::Wasm { file, layout } = &image.kind else { anyhow::bail!("it has changed meanwhile") };
        let inspect = |file: &Path| anyhow::Ok(naru_wasi_shim::inspect(&read_file(file)?)?);
        if matches!(layout, WasmLayout::Program | WasmLayout::ProgramWithFiles) {
            let inspection = inspect(file)?;
            return Ok(Self::Wasm {
                sqlite: imports_sqlite(&inspection),
                blobs: imports_blobs(&inspection),
                is_spin: false,
                volumes: absolute(&image.volumes),
                trigger: Trigger::of_file(&inspection),
                crons: Vec::new(),
                missing: vec![Missing::of_file("the image".into(), &inspection)],
                needs_nats: imports_messaging(&inspection),
                secret_scopes: SecretScopes::default(),
            });
        }
        if image.is_static_site() {
            return Ok(Self::Wasm {
                sqlite: false,
                blobs: false,
                is_spin: false,
                volumes: Vec::new(),
                trigger: Trigger::StaticSite,
                crons: Vec::new(),
                missing: Vec::new(),
                needs_nats: false,
                secret_scopes: SecretScopes::default(),
            });
        }
        anyhow::ensure!(*layout != WasmLayout::Files, "its entrypoint is not one of its WebAssembly files");
        let (locked, files) = read_spin(file, *layout)?;
        let mut inspections = BTreeMap::new();
        for digest in locked.component_digests().collect::<BTreeSet<_>>() {
            inspections.insert(digest.to_owned(), inspect(&files.content(digest)?)?);
        }
        let trigger = Trigger::of_application(&locked);
        let crons = locked.cron_triggers()?;
        Ok(Self::Wasm {
            sqlite: uses_sqlite(&locked, &inspections),
            needs_nats: needs_nats(&locked, &inspections),
            secret_scopes: secret_scopes(&locked),
            blobs: inspections.values().any(imports_blobs),
            is_spin: !locked.is_workload(),
            volumes: Vec::new(),
            trigger,
            crons,
            missing: Missing::of_application(&locked, &inspections),
        })
    }
}

/// The paths of an image's `VOLUME`s, absolute, sorted and each once.
fn absolute(volumes: &[String]) -> Vec<String> {
    let paths = volumes.iter().filter_map(|path| container_dir(&format!("/{path}")).ok());
    paths.collect::<BTreeSet<_>>().into_iter().collect()
}

/// `inspections` has the application's components, by digest.
pub fn uses_sqlite(locked: &LockedApplication, inspections: &BTreeMap<String, Inspection>) -> bool {
    if locked.is_workload() { inspections.values().any(imports_sqlite) } else { locked.uses_sqlite() }
}

/// Whether no component would get the application's messages, or none would send the first one.
pub fn needs_nats(locked: &LockedApplication, inspections: &BTreeMap<String, Inspection>) -> bool {
    let has_publisher = locked.components().iter().any(|component| {
        let inspection = component.source.digest.as_ref().and_then(|digest| inspections.get(digest));
        inspection.is_some_and(imports_messaging) && !locked.only_handles_messages(&component.id)
    });
    has_publisher != locked.has_messaging_trigger()
}

pub fn secret_scopes(locked: &LockedApplication) -> SecretScopes {
    let components = locked.components().iter().map(|component| component.id.clone()).collect();
    SecretScopes { components, restricted: locked.secret_components() }
}

pub fn imports_messaging(inspection: &Inspection) -> bool {
    inspection.imports.iter().any(|import| is_messaging(import))
}

pub fn imports_sqlite(inspection: &Inspection) -> bool {
    inspection.imports.iter().any(|import| is_sqlite(import))
}

pub fn imports_blobs(inspection: &Inspection) -> bool {
    inspection.imports.iter().any(|import| is_blobstore(import))
}
