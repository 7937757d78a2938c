//! Builds a server to a Linux image without a Dockerfile: the user's own tools build it for the nodes, and the result is added
//! to a base image as layers.
//!
//! **Invariant:** nothing runs inside the image, so the build needs no container runtime, no root and no emulator.

mod babel; // The files of a server that runs Babel.
pub mod files; // Makes layers.
mod go;
mod node;
mod node_modules; // Selects the packages that a Node.js server needs.
mod python;
#[cfg(test)]
mod tests;

use anyhow::anyhow;

use super::{BuildMode, built::Built, toolchain::Toolchain};
use crate::{
    base_image::BaseImage,
    detect::{
        server::{Language, Server},
        unsupported::refusal,
    },
    manifest::naru_toml::FILE_NAME,
};

impl Server {
    pub(super) fn toolchain(&self) -> Toolchain {
        match self.language {
            Language::Node(_) => Toolchain::Node,
            Language::Python(_) => Toolchain::Python,
            Language::Go(_) => Toolchain::Go,
        }
    }

    pub(super) async fn build(&self, architecture: &str, mode: BuildMode) -> anyhow::Result<Built> {
        let name = match &self.base {
            Some(name) => name.clone(),
            None => format!("docker.io/library/{}", self.official_base().await?),
        };
        let base = pull(&name, architecture).await?;
        if name.contains("alpine") && self.toolchain() != Toolchain::Go {
            return Err(refusal(&format!("packages are installed for glibc, so `base` cannot be {name}")));
        }
        let parts = match &self.language {
            Language::Node(node) => node.build(&base).await?,
            Language::Python(python) => return python.build_server(base, self.base.is_some(), mode).await,
            Language::Go(go) => go.build(&base).await?,
        };
        Ok(Built::Server(base, parts))
    }

    /// The official image of its language, such as `node:24-slim`.
    async fn official_base(&self) -> anyhow::Result<String> {
        match &self.language {
            Language::Node(node) => node.official_base().await,
            Language::Python(python) => Ok(python.official_base()?.value),
            Language::Go(_) => Ok(go::OFFICIAL_BASE.into()),
        }
    }
}

async fn pull(name: &str, architecture: &str) -> anyhow::Result<BaseImage> {
    BaseImage::pull(name, architecture).await.map_err(|error| {
        anyhow!("{error:#}; name another image as `base` under [build] in {FILE_NAME}, or add a Dockerfile")
    })
}
