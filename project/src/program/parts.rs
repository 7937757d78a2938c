//! The files from which a WebAssembly image is packed.

use std::{collections::BTreeMap, path::PathBuf};

use crate::{assets::Assets, file_rules::WithheldProjectFiles};

/// The content of a WebAssembly image. It has no variables or secrets of the user's.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct ImageParts {
    /// The user's component, or an interpreter. `None` for a static site.
    pub module: Option<PathBuf>,
    /// Those that change least come first.
    pub layers: Vec<FileLayer>,
    pub assets: Option<Assets>,
    /// The files that the layer of the project lacks on purpose.
    pub withheld: Option<WithheldProjectFiles>,
    pub env: Vec<(String, String)>,
    pub working_dir: Option<String>,
    /// Whether the module is one of Naru's interpreters. It loads the application before a pod is ready, and an instance of it
    /// handles many requests.
    pub is_interpreted: bool,
    /// Whether requests could see each other's state if they shared an instance.
    pub needs_exclusive_instances: bool,
    /// The same for HTTP requests alone, so that WebSockets still share instances.
    pub needs_exclusive_requests: bool,
    /// Whether it serves only its own pod.
    pub is_sidecar: bool,
    /// Whether it only carries a file of `naru build`.
    pub is_build: bool,
    /// For a Worker on workerd, which then serves the assets. All other parts are those of its sidecar.
    pub workerd: Option<WorkerdParts>,
}

/// The result of bundling a Worker for workerd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerdParts {
    /// Has the bundle, its WebAssembly modules, and Naru's own files.
    pub dir: PathBuf,
    /// The newest compatibility date of the pinned workerd.
    pub newest_date: &'static str,
    /// The patterns of `run_worker_first`, if that is a list.
    pub worker_first: Vec<String>,
    pub html_handling: Option<String>,
    /// See [`naru_application::workerd::Workerd`] for these two.
    pub classes: BTreeMap<String, String>,
    pub workflows: Vec<String>,
}

/// A prepared directory, which is taken whole.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileLayer {
    pub source: PathBuf,
    /// Its absolute path in the image.
    pub target: String,
}
