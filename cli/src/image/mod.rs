//! `naru image`: manages the cluster's image store through the API server.
//!
//! WebAssembly files are sent as they are. Container images pass through a temporary directory (`local`), so that the
//! cluster gets each as an archive of the same form, wherever it came from.

pub mod builds; // Results of `naru build` in registries.
mod data_use;
mod local; // Temporary storage for container images.
mod login; // Credentials for registries.
mod platform; // The Linux images that the nodes can run.
mod upload; // Uploads a program to its namespace.

use std::{io::IsTerminal as _, os::unix::fs::FileTypeExt as _, path::Path};

use anyhow::{Context as _, bail};
use http::Request;
use naru_model::image_name;
use serde::Deserialize;

use crate::{
    args::{ImageArgs, ImageCommand, OutputFormat},
    cluster, output,
    progress::human_size,
    signals,
};
pub use data_use::data_use;
use local::{LocalImages, is_stdout};
pub use platform::{is_wasm_only, node_architecture};
pub use upload::upload_program;

/// An image, as the API lists it.
#[derive(Debug, Clone, Deserialize, serde::Serialize)]
pub struct StoredImage {
    name: String,
    digest: String,
    /// The digest of the archive with a container image. `None` for WebAssembly files.
    #[serde(skip_serializing_if = "Option::is_none")]
    archive: Option<String>,
    /// The layers that the archive lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    layers: Vec<StoredLayer>,
    size: u64,
    #[serde(default)]
    created: Option<String>,
    /// Only in the response to an import.
    #[serde(skip_serializing)]
    pub warning: Option<String>,
}

/// A layer that the cluster keeps as a blob of its own.
#[derive(Debug, Clone, Deserialize, serde::Serialize)]
pub struct StoredLayer {
    pub digest: String,
    size: u64,
}

#[derive(Debug, Deserialize)]
struct StoredImages {
    items: Vec<StoredImage>,
}

impl StoredImage {
    fn is_called(&self, name: &str) -> bool {
        image_name::short(&self.name) == image_name::short(name)
            || image_name::pins(name, &self.name, &self.digest)
    }
}

pub async fn run(args: ImageArgs) -> anyhow::Result<()> {
    // Temporary directories are removed even after Ctrl-C.
    let shutdown = signals::shutdown_token()?;
    shutdown.run_until_cancelled(carry_out(args)).await.unwrap_or_else(|| bail!("interrupted"))
}

async fn carry_out(args: ImageArgs) -> anyhow::Result<()> {
    let cluster = async || cluster::running(args.kubeconfig.as_deref()).await?.without_retries();
    let mut command = args.command;
    let _copy = match &mut command {
        ImageCommand::Import { file, name } if is_pipe(file) => {
            let copy = copy_of_pipe(file, name.is_some()).await?;
            *file = copy.to_path_buf();
            Some(copy)
        }
        _ => None,
    };
    match command {
        // The file is read first: a bad one needs no cluster.
        ImageCommand::Import { file, name } if naru_oci_fallback::is_archive(&file).unwrap_or(false) => {
            let local = LocalImages::open()?;
            let images = local.read(&file, name.as_deref()).await;
            let images = images.with_context(|| format!("cannot import {}", file.display()))?;
            let cluster = cluster().await?;
            for image in &images {
                let names = if name.is_some() { name.as_slice() } else { &image.names };
                for name in names {
                    let name = image_name::short(name);
                    report("imported", &local.upload(image, name, &cluster).await?)?;
                }
            }
            Ok(())
        }
        ImageCommand::Import { file, name } => {
            let bytes = read_wasm(&file)?;
            let name = name.map_or_else(|| name_of(&file), Ok)?;
            report("imported", &upload(&cluster().await?.client, &name, bytes).await?)
        }
        ImageCommand::Pull { image, login } => {
            let auth = login.auth(&image)?;
            let (cluster, local) = (cluster().await?, LocalImages::open()?);
            let pulled = local.pull(&image, auth).await?;
            report("pulled", &local.upload(&pulled, image_name::short(&image), &cluster).await?)
        }
        ImageCommand::Push { name, image, login } => {
            let auth = login.auth(&image)?;
            let (cluster, local) = (cluster().await?, LocalImages::open()?);
            let stored = find(&cluster.client, &name).await?;
            let digest = local.push(&local.download(&stored, &cluster).await?, &image, auth).await?;
            output::say(format_args!("pushed {name} to {image} ({digest})"))
        }
        ImageCommand::Save { file, .. } if is_stdout(&file) && std::io::stdout().is_terminal() => {
            bail!("an archive is not written to a terminal: give the name of a file, or redirect the output")
        }
        ImageCommand::Save { name, file } => {
            let (cluster, local) = (cluster().await?, LocalImages::open()?);
            let stored = find(&cluster.client, &name).await?;
            local.save(&local.download(&stored, &cluster).await?, &file).await?;
            if is_stdout(&file) {
                Ok(())
            } else {
                output::say(format_args!("saved {name} as {}", file.display()))
            }
        }
        ImageCommand::Ls { output } => {
            list(&cluster().await?.client, matches!(output, OutputFormat::Json)).await
        }
        ImageCommand::Rm { names } => {
            let client = cluster().await?.client;
            let mut failures = Vec::new();
            for name in names {
                match remove(&client, &name).await {
                    Ok(()) => output::say(format_args!("removed {name}"))?,
                    Err(error) => failures.push(output::sentence(&error)),
                }
            }
            if failures.is_empty() { Ok(()) } else { bail!(failures.join("; ")) }
        }
    }
}

fn is_pipe(file: &Path) -> bool {
    file == "-" || file.metadata().is_ok_and(|found| found.file_type().is_fifo())
}

/// Copies a pipe to a temporary file, since archives are read more than once.
async fn copy_of_pipe(pipe: &Path, has_name: bool) -> anyhow::Result<tempfile::TempPath> {
    let source = if pipe == "-" { "/dev/stdin".into() } else { pipe.to_owned() };
    let copy = tempfile::Builder::new().prefix("naru-image-").tempfile();
    let (mut file, path) = copy.context("cannot make a temporary file")?.into_parts();
    let copying =
        tokio::task::spawn_blocking(move || std::io::copy(&mut std::fs::File::open(source)?, &mut file));
    copying.await?.with_context(|| format!("cannot copy {} to {}", pipe.display(), path.display()))?;
    if !has_name && !naru_oci_fallback::is_archive(&path)? {
        bail!("the input is no archive of images; if it is WebAssembly, name it with --name");
    }
    Ok(path)
}

fn report(what: &str, image: &StoredImage) -> anyhow::Result<()> {
    if let Some(warning) = &image.warning {
        eprintln!("naru: {}: {warning}", image.name);
    }
    output::say(format_args!("{what} {} ({}, {})", image.name, image.digest, human_size(image.size)))
}

/// Reads a WebAssembly file and checks it, so that a bad file is reported without a cluster.
pub fn read_wasm(file: &Path) -> anyhow::Result<Vec<u8>> {
    let bytes = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    let checked =
        naru_wasi_shim::check(&bytes).with_context(|| format!("cannot import {}", file.display()))?;
    if let Some(missing) = checked.missing.filter(|missing| !missing.0.is_empty()) {
        eprintln!("naru: warning: {} {missing}", file.display());
    }
    Ok(bytes)
}

fn name_of(file: &Path) -> anyhow::Result<String> {
    let stem = file.file_stem().and_then(|stem| stem.to_str());
    stem.map(str::to_owned)
        .with_context(|| format!("{} has no file name; name the image with --name", file.display()))
}

/// Uploads a WebAssembly file under `name`. An older image of this name loses the name.
pub async fn upload(client: &kube::Client, name: &str, bytes: Vec<u8>) -> anyhow::Result<StoredImage> {
    let request =
        Request::put(path(&[("name", name)])).header("content-type", "application/wasm").body(bytes)?;
    client.request(request).await.with_context(|| format!("cannot import image {name}"))
}

async fn stored(client: &kube::Client) -> anyhow::Result<Vec<StoredImage>> {
    let request = Request::get("/naru/v1/images").body(Vec::new())?;
    let images: StoredImages = client.request(request).await.context("cannot list images")?;
    Ok(images.items)
}

async fn find(client: &kube::Client, name: &str) -> anyhow::Result<StoredImage> {
    let image = stored(client).await?.into_iter().find(|image| image.is_called(name));
    image.with_context(|| format!("the cluster has no image {name}; `naru image ls` lists those that it has"))
}

async fn list(client: &kube::Client, json: bool) -> anyhow::Result<()> {
    let images = stored(client).await?;
    if json {
        return output::say(serde_json::to_string_pretty(&images)?);
    }
    let width = images.iter().map(|image| image.name.len()).max().unwrap_or(0).max(4);
    output::say(format_args!("{:width$}  {:19}  {:>9}  CREATED", "NAME", "DIGEST", "SIZE"))?;
    for image in &images {
        let digest: String = image.digest.chars().take(19).collect();
        let created = image.created.as_deref().unwrap_or("-");
        let created =
            created.split_once('.').map_or(created.to_owned(), |(seconds, _)| format!("{seconds}Z"));
        let size = human_size(image.size);
        output::say(format_args!("{:width$}  {digest:19}  {size:>9}  {created}", image.name))?;
    }
    Ok(())
}

/// Removes an image name from the cluster's store.
pub async fn remove(client: &kube::Client, name: &str) -> anyhow::Result<()> {
    let request = Request::delete(path(&[("name", name)])).body(Vec::new())?;
    client.request_text(request).await.with_context(|| format!("cannot remove image {name}"))?;
    Ok(())
}

fn path(query: &[(&str, &str)]) -> String {
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(query).finish();
    format!("/naru/v1/images?{query}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_travels_in_a_query_unharmed() {
        assert_eq!(path(&[("name", "a/b:v1&x=y")]), "/naru/v1/images?name=a%2Fb%3Av1%26x%3Dy");
    }
}
