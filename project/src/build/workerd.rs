//! Packs a Worker that was bundled for workerd: as two images for a deployment, or for a process on this host.

use std::path::PathBuf;

use anyhow::anyhow;
use naru_oci_fallback::host_architecture;

use super::javascript::workerd_package::Package;
use crate::{
    base_image::BaseImage,
    manifest::naru_toml::FILE_NAME,
    plan::Plan,
    program::{ImageParts, LocalWorkerd, Program},
};

/// It has glibc, the certificates of CAs, and curl, with which the container gets its configuration.
pub const OFFICIAL_BASE: &str = "docker.io/library/buildpack-deps:trixie-curl";

/// `parts` are those of the sidecar, with the application's assets, which leave out the paths `private`.
pub async fn pack(
    plan: &Plan,
    parts: ImageParts,
    private: Vec<PathBuf>,
    architecture: &str,
) -> anyhow::Result<Program> {
    let package = Package::fetch(architecture).await?;
    let base = plan.file().and_then(|file| file.build.base.as_deref()).unwrap_or(OFFICIAL_BASE);
    let base = BaseImage::pull(base, architecture).await.map_err(|error| {
        anyhow!(
            "{error:#}; set `engine = \"workerd\"` in {FILE_NAME}, and name another image with glibc and curl as `base` under \
             [build]"
        )
    })?;
    let name = plan.name();
    tokio::task::spawn_blocking(move || Program::of_workerd(&base, package.layer()?, parts, &name, &private))
        .await?
}

/// As [`pack`], for `naru dev` and `naru run`. The program is the sidecar alone.
pub async fn prepare_locally(
    plan: &Plan,
    parts: ImageParts,
    private: Vec<PathBuf>,
) -> anyhow::Result<(Program, LocalWorkerd)> {
    let (package, name) = (Package::fetch(&host_architecture()).await?, plan.name());
    tokio::task::spawn_blocking(move || LocalWorkerd::prepare(package.binary()?, parts, &name, &private))
        .await?
}
