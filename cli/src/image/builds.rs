//! Moves a file of `naru build` through a registry, as an image with that one file. No node runs such an image.

use anyhow::{Context as _, bail, ensure};
use naru_oci_fallback::FileEntry;
use naru_project::{BUILD_LABEL, BuildFile, Content, Program, stored_auth};
use tempfile::{NamedTempFile, TempPath};
use tokio::task::block_in_place;

use super::LocalImages;

/// Tells the address of a build from the name of an image that runs as it is.
pub const SCHEME: &str = "oci://";
const FILE_NAME: &str = "build.naru";

/// Returns the address of the build, with its digest.
pub async fn push(build: &BuildFile, image: &str) -> anyhow::Result<String> {
    let (dir, archive) = (tempfile::tempdir()?, NamedTempFile::new()?);
    block_in_place(|| {
        build.write(&dir.path().join(FILE_NAME))?;
        let program = Program::of_build_dir(dir.path())?;
        let Content::Local { bytes, .. } = program.content() else { unreachable!("it has just been packed") };
        anyhow::Ok(std::fs::write(&archive, bytes)?)
    })?;
    let local = LocalImages::open()?;
    let packed =
        local.read(archive.path(), Some("build")).await?.pop().context("the archive has no image")?;
    let digest = local.push(&packed, image, stored_auth(image)?).await?;
    Ok(format!("{SCHEME}{}@{digest}", image.split('@').next().unwrap_or(image)))
}

/// Downloads the build file in `image`.
pub async fn pull(image: &str) -> anyhow::Result<TempPath> {
    let local = LocalImages::open()?;
    let pulled = local.pull(image, stored_auth(image)?).await?;
    ensure!(
        pulled.naru_labels.contains_key(BUILD_LABEL),
        "{image} is no result of `naru build --push`: to run it as it is, leave out {SCHEME}"
    );
    block_in_place(|| {
        let (files, copy) = (local.files(&pulled)?, NamedTempFile::new()?.into_temp_path());
        match files.root()?.get(FILE_NAME) {
            Some(FileEntry::File(digest)) => drop(std::fs::copy(files.content(digest)?, &copy)?),
            Some(FileEntry::Inline(content)) => std::fs::write(&copy, content)?,
            _ => bail!("{image} has no {FILE_NAME}: push the build again"),
        }
        Ok(copy)
    })
}
