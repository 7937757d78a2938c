//! The cluster's image store: WebAssembly files and container images that users import under a name, for
//! every node to fetch.
//!
//! A name and the digest that it points at are an entry of the replicated store. The content is a file,
//! `blobs/sha256/HEX` in this member's directory: the WebAssembly file, or an archive with one container image. It is
//! written before a name points at it, and removed when no name does any more. Other members copy it from there. An
//! image of a namespace may have further such files, for its large layers. Not here: the images that a node keeps and
//! reading archives (`oci-fallback`), and the connections to other members.

mod collector; // Removes the images of namespaces that nothing names.
mod entry; // An image's entry in the replicated store.
mod error;
mod layers; // Layers that are blobs of their own.
mod library; // Imports, removals, and the files of this member.
mod namespaced; // Names, limits and references of images that belong to a namespace.
mod superseded;
mod upload; // A file while it is received.
mod verification; // Finds damaged content.

pub use collector::Collector;
pub use entry::{Layer, LibraryImage};
pub use error::LibraryError;
pub use layers::{MAX_LAYERS, UploadedLayers};
pub use library::{FrozenImages, ImageCopies, ImageLibrary, Listing};
pub(crate) use namespaced::UploadSlots;
pub(crate) use upload::{Upload, UploadLimits};
pub use verification::damaged_blobs;
