//! Reads an image to find out where its program keeps data.

use anyhow::bail;
use naru_model::image_name;
use naru_oci_fallback::{Image, ImageKind, PullAuth};
use naru_project::{BUILD_LABEL, DataUse, Program};

use super::{LocalImages, builds, stored};
use crate::{cluster::Cluster, output};

/// If the program is the name of an image, reads that from the cluster's store, or from its registry. Without a
/// `login`, it uses that of `docker login`.
pub async fn data_use(program: &Program, cluster: Option<&Cluster>, login: Option<PullAuth>) -> DataUse {
    let unknown = |error: anyhow::Error| DataUse::Unknown { reason: output::sentence(&error) };
    program.data_use(async |name: &str| read(cluster, name, login).await.unwrap_or_else(unknown)).await
}

/// Reads the image that a pod would get for `name`. Like a node, it looks in the cluster's store first.
async fn read(cluster: Option<&Cluster>, name: &str, login: Option<PullAuth>) -> anyhow::Result<DataUse> {
    if image_name::namespace(name).is_some() {
        // A command has uploaded it, and the namespace's users cannot download it. It is usually WebAssembly.
        return Ok(DataUse::WasmImage);
    }
    let local = LocalImages::open()?;
    if let Some(cluster) = cluster {
        let images = match stored(&cluster.client).await {
            // Only administrators may list them. An imported `web` is unrelated to the default registry's.
            Err(_) if login.is_none() && !has_registry(name) => {
                bail!("you may not read the cluster's images")
            }
            images => images.unwrap_or_default(),
        };
        if let Some(image) = images.iter().find(|image| image.is_called(name)) {
            let image = local.download(image, cluster).await?;
            return inspect(local, image).await;
        }
    }
    let auth = login.map_or_else(|| naru_project::stored_auth(name), Ok)?;
    let mut image = local.describe(name, auth.clone()).await?;
    if !matches!(image.kind, ImageKind::Linux(_)) {
        image = local.pull(name, auth).await?;
    }
    inspect(local, image).await
}

fn has_registry(name: &str) -> bool {
    name.split_once('/').is_some_and(|(first, _)| first.contains(['.', ':']) || first == "localhost")
}

async fn inspect(local: LocalImages, image: Image) -> anyhow::Result<DataUse> {
    if image.naru_labels.contains_key(BUILD_LABEL) {
        bail!("it is a result of `naru build --push`: put {} before its name", builds::SCHEME);
    }
    if let ImageKind::Linux(linux) = &image.kind {
        return Ok(DataUse::of_linux_image(&image.volumes, &linux.exposed_ports));
    }
    let inspect = move || {
        DataUse::of_wasm_image(&image, |file, layout| {
            let files = local.files(&image)?;
            Ok((naru_runtime::locked_application(&files, file, layout)?, files))
        })
    };
    tokio::task::spawn_blocking(inspect).await?
}
