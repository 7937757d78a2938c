//! The images of a Worker on workerd: a Linux one with workerd, the bundle and the assets, and its WebAssembly sidecar.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context as _, ensure};
use naru_application::workerd::{SIDECAR_PORT, Workerd};
use naru_oci_fallback::{ASSETS_LABEL, PackedLayer};
use serde::Serialize;
use serde_json::{Map, Value, json};
use tempfile::TempDir;

use super::{
    archive::SplitArchive,
    assets::{self, AssetFindings},
    file::MAX_BYTES,
    layer::Listing,
    loaded::{Content, Program, WorkerdImages},
    pack::{ASSETS_DIR, HANDLER_FIRST_LABEL, WITHHELD_ANNOTATION},
    parts::{ImageParts, WorkerdParts},
};
use crate::{assets::Assets, base_image::BaseImage};

/// The directory of the bundle, below the root of the image.
const APP_DIR: &str = "app";
const USER: &str = "1000:1000";

/// The files and directories of one workerd process. It sends this to the sidecar, which responds with its configuration.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Launch<'a> {
    newest_date: &'a str,
    wasm_modules: Vec<String>,
    assets: Option<Value>,
    objects_dir: PathBuf,
    cache_dir: PathBuf,
}

/// All that `naru dev` needs to run workerd as a process of this host.
pub struct LocalWorkerd {
    pub binary: PathBuf,
    /// The body of the request for the configuration.
    pub launch: Vec<u8>,
    /// Whether the program has Durable Objects or Workflows.
    pub has_objects: bool,
    /// Stands for the root of the image.
    root: TempDir,
}

/// The tar archives of the bundle and of the assets.
struct Files {
    archives: Vec<Vec<u8>>,
    findings: Option<AssetFindings>,
}

impl Program {
    /// `binary` is the layer with workerd. The assets of `parts` leave out the paths `private`. Blocks.
    pub(crate) fn of_workerd(
        base: &BaseImage,
        binary: PackedLayer,
        parts: ImageParts,
        name: &str,
        private: &[PathBuf],
    ) -> anyhow::Result<Self> {
        let (workerd, assets, sidecar) = split(parts);
        let launch = launch(&workerd, assets.as_ref(), Path::new("/"))?;
        fs::write(workerd.dir.join("naru/launch.json"), launch)
            .context("cannot write the bundle's settings")?;
        let Files { archives, findings } = Files::read(&workerd, assets.as_ref(), name, private)?;
        let mut layers = vec![binary];
        for archive in archives {
            layers.push(PackedLayer::pack(base.temporary_file()?, |to| to.write_all(&archive))?);
        }
        let start = json!(["/bin/sh", "/app/naru/start-workerd.sh", format!("127.0.0.1:{SIDECAR_PORT}")]);
        let settings = json!({ "Entrypoint": start, "Cmd": [], "WorkingDir": "/", "User": USER });
        let mut settings: Map<_, _> = serde_json::from_value(settings)?;
        // A rollback reads these. As labels, they would make the image a static site.
        if let Some((assets, findings)) = assets.as_ref().zip(findings.as_ref()) {
            let is_handler_first = assets.is_handler_first.to_string();
            settings.insert(ASSETS_LABEL.into(), ASSETS_DIR.into());
            settings.insert(HANDLER_FIRST_LABEL.into(), is_handler_first.into());
            settings.insert(WITHHELD_ANNOTATION.into(), serde_json::to_string(&findings.withheld)?.into());
        }
        let archive = base.temporary_file()?;
        base.extend(layers, settings, &archive)
            .with_context(|| format!("cannot pack the image of {name}"))?;
        let images = WorkerdImages {
            archive: SplitArchive::of_file(archive)?,
            sidecar: Self::of_parts(&ImageParts { is_sidecar: true, ..sidecar }, name, &[])?,
            settings: Workerd {
                sidecar_image: String::new(),
                classes: workerd.classes,
                workflows: workerd.workflows,
            },
        };
        let (access_keys, script_origin) =
            findings.map(|findings| (findings.access_keys, findings.script_origin)).unwrap_or_default();
        Ok(Self {
            access_keys,
            script_origin,
            ..Self::uninspected(name.into(), Content::Workerd(Arc::new(images)))
        })
    }
}

impl LocalWorkerd {
    /// Also returns the sidecar. Blocks.
    pub(crate) fn prepare(
        binary: PathBuf,
        parts: ImageParts,
        name: &str,
        private: &[PathBuf],
    ) -> anyhow::Result<(Program, Self)> {
        let (workerd, assets, sidecar) = split(parts);
        let Files { archives, findings } = Files::read(&workerd, assets.as_ref(), name, private)?;
        let unpack = || {
            let root = tempfile::Builder::new()
                .prefix("naru-workerd-")
                .permissions(fs::Permissions::from_mode(0o700))
                .tempdir()?;
            archives
                .iter()
                .try_for_each(|archive| tar::Archive::new(archive.as_slice()).unpack(root.path()))?;
            ["data/objects", "data/cache"]
                .iter()
                .try_for_each(|dir| fs::create_dir_all(root.path().join(dir)))?;
            std::io::Result::Ok(root)
        };
        let root =
            unpack().context("cannot copy the files for workerd; set TMPDIR to a writable directory")?;
        let launch = launch(&workerd, assets.as_ref(), root.path())?;
        let has_objects = !workerd.classes.is_empty() || !workerd.workflows.is_empty();
        let access_keys = findings.map(|findings| findings.access_keys).unwrap_or_default();
        Ok((
            Program { access_keys, ..Program::of_parts(&sidecar, name, &[])? },
            Self { binary, launch, has_objects, root },
        ))
    }

    /// The directory with the files that the configuration embeds. Only this user can enter it.
    pub fn import_dir(&self) -> PathBuf {
        self.root.path().join(APP_DIR)
    }
}

impl Files {
    fn read(
        workerd: &WorkerdParts,
        assets: Option<&Assets>,
        name: &str,
        private: &[PathBuf],
    ) -> anyhow::Result<Self> {
        let mut remaining = MAX_BYTES;
        let mut archives = vec![Listing::read(&workerd.dir, |_| true)?.archive(APP_DIR, &mut remaining)?];
        let Some(assets) = assets else { return Ok(Self { archives, findings: None }) };
        ensure!(
            assets.base.is_none(),
            "{name} has a handler, which decides about its paths: remove `assets.base`"
        );
        let (listing, findings) = assets::list(assets, private)?;
        archives.push(listing.archive(ASSETS_DIR, &mut remaining)?);
        Ok(Self { archives, findings: Some(findings) })
    }
}

/// Returns the parts of workerd, the assets, which it serves, and the parts of the sidecar.
fn split(mut parts: ImageParts) -> (WorkerdParts, Option<Assets>, ImageParts) {
    (parts.workerd.take().expect("only a build for workerd is packed here"), parts.assets.take(), parts)
}

/// The JSON of the [`Launch`] of a process whose files are below `root`.
fn launch(workerd: &WorkerdParts, assets: Option<&Assets>, root: &Path) -> anyhow::Result<Vec<u8>> {
    let listing = Listing::read(&workerd.dir, |_| true)?;
    let modules =
        listing.files().filter(|path| path.extension().is_some_and(|extension| extension == "wasm"));
    let describe = |assets: &Assets| {
        let has_patterns = assets.is_handler_first && !workerd.worker_first.is_empty();
        let config = json!({
            "run_worker_first": if has_patterns { json!(workerd.worker_first) } else { json!(assets.is_handler_first) },
            "not_found_handling": assets.fallback.map_or("none", |fallback| fallback.name()),
            "html_handling": workerd.html_handling.as_deref().unwrap_or("auto-trailing-slash"),
        });
        json!({ "path": root.join(ASSETS_DIR.trim_start_matches('/')), "config": config })
    };
    Ok(serde_json::to_vec(&Launch {
        newest_date: workerd.newest_date,
        wasm_modules: modules.map(|path| path.display().to_string()).collect(),
        assets: assets.map(describe),
        objects_dir: root.join("data/objects"),
        cache_dir: root.join("data/cache"),
    })?)
}
