//! Applications: `naru deploy`, and the commands that operate what it has made.
//!
//! A command writes the Application or its Secret once, and then only watches. So it may be killed at any time, and the role
//! `edit` in one namespace suffices.
//!
//! **Invariant:** an object without the application's labels is never changed or deleted.
//! Not here: how a rollout proceeds (the Application's controller), building a project (`project`), and uploading its image
//! (`program`).

mod api; // Reads and writes the objects of one application.
mod cut_off; // Old pods on hosts that do not respond.
mod data; // An application's data in the cluster's stores, and its other users.
mod delete;
mod deploy;
mod diagnostics; // Warning events and the log of a failed version.
mod exec;
mod history;
mod lifecycle; // `naru restart`, `stop` and `start`.
mod logins; // Checks new logins.
mod logs;
mod member_commits; // The commits at which members were deployed together.
mod older_stores; // Key-value stores that an application has taken over.
mod port_forward; // The way to an application whose URL does not work from here.
mod progress; // Interprets an Application's status. Pure.
mod promote;
mod registry_login; // The login with which nodes pull a private image.
mod rollback;
mod rollout; // Waits for a write to take effect.
mod route; // The type of HTTPRoutes.
mod schema; // Stops a deployment that would have no tables.
mod secret;
mod secret_input; // The arguments, standard input and prompt of `naru secret set`.
mod send_to; // Finds the owners of the queues that a version sends to.
mod status;
mod task;
mod unkept_files; // Confirms the loss of files outside volumes.
mod variables; // `naru env`.
mod volume;
mod withdrawal; // Old routes on hosts that do not respond.

use crate::retry;
pub use delete::delete;
pub use deploy::deploy;
pub use exec::exec;
pub use history::history;
pub use lifecycle::{check_objects_stopped, restart, start, stop};
pub use logs::logs;
pub use promote::promote;
pub use rollback::rollback;
pub use secret::secret;
pub use status::status;
pub use task::task;
pub use variables::env;
pub use volume::volume;
