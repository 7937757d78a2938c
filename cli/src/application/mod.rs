//! Applications: `naru deploy`, `promote`, `rollback`, `delete`, `status` and `logs`.
//!
//! An application is a set of ordinary objects with the same labels. They are its only state, so kubectl may change them
//! between two commands, and the role `edit` in one namespace suffices.
//!
//! **Invariant:** an object without the application's labels is never changed or deleted.
//! Not here: building a project (`project`), and uploading its image (`program`).

mod api; // Reads and writes the objects of one application.
mod canary; // `naru promote` and `naru rollback`.
mod delete;
mod deploy;
mod logs;
mod objects; // Names, labels and manifests. Pure.
mod rollout; // Waits for the pods of a version.
mod route; // The HTTPRoute, and whether the gateway follows it.
mod status;
mod transaction; // Undoes the writes of a command that fails.

pub use canary::{promote, rollback};
pub use delete::delete;
pub use deploy::deploy;
pub use logs::logs;
pub use status::status;
