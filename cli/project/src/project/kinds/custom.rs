//! A project that only its `naru.toml` describes: by an image, a build command, or a file that another tool builds.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use async_trait::async_trait;

use super::Detected;
use crate::project::{
    file::{FILE_NAME, ProjectFile},
    kind::{Built, Kind},
    output,
};

struct Custom {
    manifest: PathBuf,
    output: PathBuf,
}

pub fn detect_image(dir: &Path, file: Option<&ProjectFile>) -> Detected {
    detect(dir, file.filter(|file| file.image.is_some()))
}

pub fn detect(dir: &Path, file: Option<&ProjectFile>) -> Detected {
    let Some(file) = file else { return Ok(None) };
    let manifest = dir.join(FILE_NAME);
    ensure!(
        file.image.is_some() || file.build.command.is_some() || file.build.output.is_some(),
        "{} names no program: add `command` and `output` under [build], `assets`, or `image`",
        manifest.display()
    );
    let output = output::named(dir, Some(file)).unwrap_or_else(|| dir.join(output::DEFAULT_NAME));
    Ok(Some(Box::new(Custom { manifest, output })))
}

#[async_trait(?Send)]
impl Kind for Custom {
    fn manifest(&self) -> &Path {
        &self.manifest
    }

    async fn build(&self) -> anyhow::Result<Built> {
        self.built().await
    }

    async fn built(&self) -> anyhow::Result<Built> {
        output::require(self.output.clone()).map(Built::File)
    }

    fn is_replaced_by_command(&self) -> bool {
        true
    }
}
