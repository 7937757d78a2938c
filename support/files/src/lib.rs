//! Files that survive a loss of power ([`durable`]), and directories that a node's agent, its runtime and containers share.
//!
//! Containers may write to some of them at any time. See [`guest_files`] for how to open paths there safely.

pub mod data_dir;
pub mod deleted_files;
mod disk_usage;
pub mod durable;
pub mod format;
pub mod guest_files;
mod lexical;
pub mod memory_dir; // Volumes with text from the API.
mod mounts; // Mount points, and file systems in memory.
mod ownership; // Volumes of a pod with an `fsGroup`.
pub mod project_quota;
mod search; // Finds a file in a directory that a container writes.
pub mod twin; // Small files with a copy.

pub use disk_usage::DiskUsage;
pub use lexical::normalized;
pub use mounts::{is_mount_point, mount_memory, refuse_mount_point, unmount_below};
pub use ownership::{give_to_group, is_given_to_group};
pub use search::find_file;

/// The extended attribute of directories that a layer's archive only implies by the paths of its files, and of the root
/// of such a layer. They have the owner and mode that lower layers give them, which differ from image to image.
pub const IMPLICIT_DIR: &str = "trusted.naru.implicit";
