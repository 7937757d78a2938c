//! Packs [`ImageParts`] as an OCI archive: <https://github.com/opencontainers/image-spec/blob/v1.1.1/image-layout.md>.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use anyhow::{bail, ensure};
use naru_oci_fallback::{ASSETS_LABEL, content_digest};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tar::EntryType;

use super::{
    assets::{self, AssetFindings},
    data_use::{Trigger, imports_blobs, imports_messaging, imports_sqlite},
    file::{MAX_BYTES, check, read_file},
    layer::{Layer, Listing, header},
    loaded::{Content, Program},
    missing::Missing,
    packed_image::WITHHELD_FILES_KEY,
    parts::{FileLayer, ImageParts},
};
use crate::{assets::Fallback, file_rules::WithheldFiles};

/// The directory of the assets in the image. They are its last layer.
pub(super) const ASSETS_DIR: &str = "/srv/assets";
/// The manifest's annotation with [`WithheldFiles`]. It is no label, since nodes refuse a label that they do not know.
pub(super) const WITHHELD_ANNOTATION: &str = "dev.naru.assets.withheld";
pub(super) const HANDLER_FIRST_LABEL: &str = "dev.naru.assets.handler-first";
/// Marks an image that only carries a file of `naru build`.
pub const BUILD_LABEL: &str = "dev.naru.build";
const INDEX_TYPE: &str = "application/vnd.oci.image.index.v1+json";
const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
const CONFIG_TYPE: &str = "application/vnd.oci.image.config.v1+json";
const LAYER_TYPE: &str = "application/vnd.oci.image.layer.v1.tar+gzip";

/// The layers of the last image, so that `naru dev` compresses only those that have changed.
static LAST_LAYERS: Mutex<Vec<Layer>> = Mutex::new(Vec::new());

impl Program {
    /// An image for a registry, with the build file in `dir`. Blocks.
    pub fn of_build_dir(dir: &Path) -> anyhow::Result<Self> {
        let layers = vec![FileLayer { source: dir.into(), target: "/".into() }];
        Self::of_parts(&ImageParts { layers, is_build: true, ..ImageParts::default() }, "build", &[])
    }

    /// Packs an image, whose digest depends only on the content. The assets leave out the files and directories `private`.
    /// Blocks.
    pub(crate) fn of_parts(parts: &ImageParts, name: &str, private: &[PathBuf]) -> anyhow::Result<Self> {
        let (module, inspection) = match &parts.module {
            Some(path) => {
                let wasm = read_file(path)?;
                let inspection = check(path, &wasm)?;
                (Some(wasm), Some(inspection))
            }
            None => (None, None),
        };
        let trigger = inspection.as_ref().map_or(Trigger::StaticSite, Trigger::of_file);
        check_assets(parts, name, trigger)?;
        let (layers, findings) =
            file_layers(parts, private, MAX_BYTES - module.as_ref().map_or(0, Vec::len) as u64)?;
        let base = findings.as_ref().and_then(|found| choose_base(parts, found, name));
        let script_origin = findings.as_ref().and_then(|found| found.script_origin.clone());
        let (withheld, access_keys) = findings.map(|found| (found.withheld, found.access_keys)).unzip();
        let (digest, bytes) = archive(parts, module.as_deref(), &layers, withheld, base.as_deref())?;
        *LAST_LAYERS.lock() = layers;
        Ok(Self {
            name: name.into(),
            content: Content::Local { digest, bytes: bytes.into(), is_archive: true, is_spin: false },
            uses_sqlite: inspection.as_ref().is_some_and(imports_sqlite),
            uses_blobs: inspection.as_ref().is_some_and(imports_blobs),
            needs_nats: inspection.as_ref().is_some_and(imports_messaging),
            secret_scopes: Default::default(),
            published_ports: Vec::new(),
            trigger: Some(trigger),
            crons: Vec::new(),
            access_keys: access_keys.unwrap_or_default(),
            script_origin,
            missing: inspection.iter().map(|module| Missing::of_file("the program".into(), module)).collect(),
        })
    }
}

/// Fails if a setting of the assets could have no effect.
fn check_assets(parts: &ImageParts, name: &str, trigger: Trigger) -> anyhow::Result<()> {
    let Some(assets) = &parts.assets else {
        ensure!(
            parts.module.is_some() || parts.is_build,
            "{name} has neither a program nor assets: name them in naru.toml"
        );
        return Ok(());
    };
    ensure!(
        trigger.serves_http(),
        "{name} is not a wasi:http service, so it cannot have assets: remove `assets`"
    );
    if parts.module.is_some() {
        ensure!(
            assets.fallback != Some(Fallback::NotFoundPage),
            "the handler of {name} gets the requests for which there is no file: remove the fallback 404-page"
        );
        ensure!(
            assets.base.is_none(),
            "{name} has a handler, which decides about its paths: remove `assets.base`"
        );
    } else {
        ensure!(
            !assets.is_handler_first,
            "{name} is a static site, which has no handler: remove `handler-first`"
        );
    }
    Ok(())
}

/// The path at which a static site is served, unless that is `/`.
fn choose_base(parts: &ImageParts, findings: &AssetFindings, name: &str) -> Option<String> {
    let assets = parts.assets.as_ref().filter(|_| parts.module.is_none())?;
    if let Some(base) = &assets.base {
        return (base != "/").then(|| base.clone());
    }
    let base = findings.expected_base.clone()?;
    eprintln!(
        "naru: {name} is served at {base}, where its index.html expects its files; `assets.base` in naru.toml overrides that"
    );
    Some(base)
}

/// The layers with files, which may have `remaining` bytes, and the findings about the assets, if there are any.
fn file_layers(
    parts: &ImageParts,
    private: &[PathBuf],
    mut remaining: u64,
) -> anyhow::Result<(Vec<Layer>, Option<AssetFindings>)> {
    let (mut listings, mut findings) = (Vec::new(), None);
    for layer in &parts.layers {
        let listing = Listing::read(&layer.source, |_| true)?;
        if let Some(link) = listing.outward_links.first() {
            bail!("{} is a link that leaves its directory: copy the file instead", link.display());
        }
        listings.push((listing, layer.target.as_str()));
    }
    if let Some(assets) = &parts.assets {
        let private: Vec<_> = private.iter().chain(&parts.module).cloned().collect();
        let (listing, found) = assets::list(assets, &private)?;
        listings.push((listing, ASSETS_DIR));
        findings = Some(found);
    }
    let (known, mut layers) = (LAST_LAYERS.lock().clone(), Vec::new());
    for (listing, target) in listings {
        layers.push(Layer::compress(&listing.archive(target, &mut remaining)?, &known)?);
    }
    Ok((layers, findings))
}

/// Returns the image's digest, and the archive.
fn archive(
    parts: &ImageParts,
    module: Option<&[u8]>,
    layers: &[Layer],
    withheld: Option<WithheldFiles>,
    base: Option<&str>,
) -> anyhow::Result<(String, Vec<u8>)> {
    let mut archive = tar::Builder::new(Vec::new());
    let mut add_file = |path: &str, content: &[u8]| {
        archive.append_data(&mut header(EntryType::Regular, content.len()), path, content)
    };
    let mut add_blob = |media_type: &str, digest: &str, content: &[u8]| {
        add_file(&format!("blobs/{}", digest.replace(':', "/")), content)?;
        anyhow::Ok(json!({ "mediaType": media_type, "digest": digest, "size": content.len() }))
    };
    let (mut descriptors, mut diff_ids) = (Vec::new(), Vec::new());
    if let Some(wasm) = module {
        let digest = content_digest(wasm);
        descriptors.push(add_blob("application/wasm", &digest, wasm)?);
        diff_ids.push(digest);
    }
    for layer in layers {
        descriptors.push(add_blob(LAYER_TYPE, &layer.digest, &layer.bytes)?);
        diff_ids.push(layer.diff_id.clone());
    }
    let config = config(parts, &diff_ids, base).to_string();
    let config = add_blob(CONFIG_TYPE, &content_digest(config.as_bytes()), config.as_bytes())?;
    let mut manifest =
        json!({ "schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": config, "layers": descriptors });
    if let Some(withheld) = withheld {
        manifest["annotations"][WITHHELD_ANNOTATION] = serde_json::to_string(&withheld)?.into();
    }
    if let Some(withheld) = &parts.withheld {
        manifest["annotations"][WITHHELD_FILES_KEY] = serde_json::to_string(withheld)?.into();
    }
    let manifest = manifest.to_string();
    let digest = content_digest(manifest.as_bytes());
    let manifest = add_blob(MANIFEST_TYPE, &digest, manifest.as_bytes())?;
    let index = json!({ "schemaVersion": 2, "mediaType": INDEX_TYPE, "manifests": [manifest] }).to_string();
    add_file("oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#)?;
    add_file("index.json", index.as_bytes())?;
    Ok((digest, archive.into_inner()?))
}

fn config(parts: &ImageParts, diff_ids: &[String], base: Option<&str>) -> Value {
    let mut labels = BTreeMap::new();
    if let Some(assets) = &parts.assets {
        labels.insert(ASSETS_LABEL, ASSETS_DIR);
        labels.extend(assets.fallback.map(|fallback| ("dev.naru.assets.fallback", fallback.name())));
        labels.extend(base.map(|base| ("dev.naru.assets.base", base)));
        labels.extend(assets.is_handler_first.then_some((HANDLER_FIRST_LABEL, "true")));
    }
    if parts.is_interpreted {
        labels.extend([("dev.naru.initialize", "true"), ("dev.naru.reuse-instances", "true")]);
    }
    labels.extend(parts.is_build.then_some((BUILD_LABEL, "true")));
    labels.extend(parts.is_sidecar.then_some(("dev.naru.sidecar", "true")));
    labels.extend(parts.needs_exclusive_instances.then_some(("dev.naru.share-instances", "false")));
    labels.extend(
        parts.needs_exclusive_requests.then_some((naru_oci_fallback::EXCLUSIVE_REQUESTS_LABEL, "true")),
    );
    let env: Vec<_> = parts.env.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let mut config = json!({ "Env": env, "Labels": labels });
    if let Some(dir) = &parts.working_dir {
        config["WorkingDir"] = json!(dir);
    }
    json!({
        "architecture": "wasm",
        "os": "wasip2",
        "config": config,
        "rootfs": { "type": "layers", "diff_ids": diff_ids },
    })
}
