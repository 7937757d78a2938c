//! The program that a command starts: a WebAssembly file, a Spin application, or an image.
//!
//! Files are read and checked once, without a cluster, and packed as an image that belongs to a namespace. The cluster
//! removes that image when nothing names it, so no command has to. Not here: building (`build`).

mod archive; // Splits an image into its layers.
mod assets; // Lists the static files that are published.
mod compose; // The dependencies of Spin's components.
mod data_use;
mod download; // Components that a Spin manifest names by URL.
mod file; // Reads a file within the size limit.
mod host_rules; // `_headers` and its like.
mod layer;
mod libraries; // Shared libraries that a server lacks.
mod load; // Makes a program of a path, an archive or a name.
mod loaded;
mod missing; // Imports that Naru does not provide.
mod pack; // Packs an image from its parts.
mod packed_assets; // Finds private files in an earlier image.
mod packed_image; // The same for the files of a program.
mod parts;
mod server; // Packs a Linux image on a base image.
mod site_base; // The path at which a site expects to be served.
mod spin; // Packs the directory of a Spin application.
mod spin_exclusions;
mod spin_public;
mod stored; // The form for a build file.
#[cfg(test)]
mod tests;
mod workerd; // Packs the two images of a Worker on workerd.
mod workload; // Packs a wasmCloud workload.

pub use archive::{Extent, SplitArchive};
#[cfg(test)]
pub(crate) use data_use::WorkerdUse;
pub use data_use::{DataUse, Trigger};
pub use file::read_file;
pub use loaded::{Content, Program};
pub use missing::{Missing, short_name};
pub use pack::BUILD_LABEL;
pub use packed_assets::PackedAssets;
pub use packed_image::{PackedImage, PrivateFile};
pub use parts::{FileLayer, ImageParts, WorkerdParts};
pub use server::{LayerEntries, LayerEntry, ServerParts};
pub use stored::StoredProgram;
pub use workerd::LocalWorkerd;
pub use workload::{ComponentSource, Start, WorkloadComponent, exports_message_handler};
