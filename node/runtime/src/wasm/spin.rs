//! Reads a Spin application from its image.
//!
//! A confined process parses the manifest, and its response is hostile. Paths are checked by [`FileTree`], and digests name
//! only the files of the image.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use naru_oci_fallback::{FileEntry, FileTree, ImageFiles, WasmLayout};
use naru_wasi_shim::{ManifestReader, Mount, Program};
use naru_wasm_settings::Triggers;
use naru_wasm_spin::{Description, FileContent, LockedApplication};

/// The largest locked application or manifest, in bytes.
const MAX_DESCRIPTION: u64 = 16 << 20;

pub struct SpinApplication {
    pub name: String,
    pub components: Vec<SpinComponent>,
    pub triggers: Option<Triggers>,
    /// The memory that the node needs for the variables, routes and other settings.
    pub kept_bytes: u64,
}

pub struct SpinComponent {
    pub file: PathBuf,
    pub digest: String,
    pub program: Program,
}

/// Reads the application for a container with this environment and this limit in bytes. `file` is the image's file. Blocks.
pub fn read(
    reader: &ManifestReader,
    files: &ImageFiles,
    file: &Path,
    layout: WasmLayout,
    env: Vec<(String, String)>,
    memory_limit: u64,
) -> io::Result<SpinApplication> {
    let description = description(files, file, layout)?;
    let (application, kept_bytes) =
        description.application(env, |request| reader.read(request)).map_err(io::Error::other)?;
    if kept_bytes > memory_limit {
        return Err(io::Error::other(format!(
            "the variables, routes and other settings of its Spin application take {kept_bytes} bytes, and the container's \
             memory limit is {memory_limit}: raise limits.memory, or put large values into files"
        )));
    }
    let has_files = application.components.iter().any(|component| component.files.is_some());
    let dir = has_files.then(|| files.shared_dir(|| files_by_component(reader, &description))).transpose()?;
    let mut components = Vec::new();
    for component in application.components {
        let mount = component.files.zip(dir.as_ref()).map(|(index, dir)| Mount {
            dir: dir.join(index.to_string()).into(),
            file: None,
            guest_path: "/".into(),
            read_only: true,
        });
        let program = Program {
            args: vec![component.settings.id.clone()],
            env: component.env,
            working_dir: None,
            mounts: mount.into_iter().collect(),
            owner: None,
            settings: component.settings,
        };
        components.push(SpinComponent {
            file: files.content(&component.digest)?,
            digest: component.digest,
            program,
        });
    }
    Ok(SpinApplication { name: application.name, components, triggers: application.triggers, kept_bytes })
}

/// The application of an image with one of Spin's layouts. `file` is the image's file. It is parsed in this process,
/// without limits, so the image must be the caller's own. Blocks.
pub fn locked_application(
    files: &ImageFiles,
    file: &Path,
    layout: WasmLayout,
) -> io::Result<LockedApplication> {
    description(files, file, layout)?.parse().map_err(io::Error::other)
}

fn description(files: &ImageFiles, file: &Path, layout: WasmLayout) -> io::Result<Description> {
    if layout == WasmLayout::SpinArtifact {
        return Ok(Description { text: text(file)?, digests: None });
    }
    let root = files.root()?;
    let Some(FileEntry::File(manifest)) = root.get("spin.toml") else {
        return Err(io::Error::other("its /spin.toml is not a file"));
    };
    let digests = root.entries().filter_map(|(path, entry)| match entry {
        FileEntry::File(digest) => Some((path.to_owned(), digest.clone())),
        _ => None,
    });
    Ok(Description { text: text(&files.content(manifest)?)?, digests: Some(digests.collect()) })
}

/// A tree with one directory for each component, named by its index.
fn files_by_component(reader: &ManifestReader, description: &Description) -> io::Result<FileTree> {
    let mut tree = FileTree::default();
    for (index, path, content) in
        description.files(|request| reader.read(request)).map_err(io::Error::other)?
    {
        let entry = match content {
            FileContent::Digest(digest) => FileEntry::File(digest),
            FileContent::Inline(bytes) => FileEntry::Inline(bytes),
        };
        tree.insert(&format!("{index}/{path}"), entry)?;
    }
    Ok(tree)
}

fn text(file: &Path) -> io::Result<String> {
    if file.metadata()?.len() > MAX_DESCRIPTION {
        return Err(io::Error::other(format!("its Spin manifest has more than {MAX_DESCRIPTION} bytes")));
    }
    fs::read_to_string(file)
}
