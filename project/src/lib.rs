//! Turns what a user names, such as a directory of source code, into an image and an application's spec.
//!
//! Data flows one way, and no module imports one that comes later:
//!
//! 1. `tree` reads the project's files, `manifest` parses them, and `advice` searches source code.
//! 2. `detect` chooses a recipe, and [`Source::open`] makes the [`Plan`].
//! 3. [`Source::build`] runs the tools, and packs the result as an [`Artifact`].
//! 4. [`Needs::derive`] makes the spec from that, the user's [`Inputs`] and the application as it is now.
//!
//! **Boundary:** this crate contacts no cluster; the binary uploads the image and writes the spec. Only the progress and the
//! warnings of a build are printed here, to stderr.
//!
//! Functions that run tools return boxed futures, because an `async fn` is compiled in the crate that awaits it.

mod advice; // Warns of, or stops, a deployment that risks access or data.
mod assets; // How static files are served.
mod base_image; // Pulls the images on which servers are built.
mod build; // Runs the tools of a plan.
mod checks; // Validates the values of settings.
mod credential_helper; // Queries Docker's credential helpers.
mod detect; // Chooses the recipe of a project.
pub mod dotenv;
mod environment; // The namespaces of environments.
mod file_rules; // Selects the files that are deployed.
mod flags; // The flags that override `naru.toml`.
mod gitignore;
mod manifest; // `naru.toml`, and the manifests of other tools.
mod members; // Several projects as one.
mod name;
mod needs; // From a project and flags to an application's spec.
mod origin;
mod plan; // What will be built, and why.
mod program; // What `run`, `dev` and `deploy` start.
mod registry; // Fetches components with `wash` or `wkg`.
mod registry_login;
mod schema; // Finds the signs that a database would lack its tables.
mod shell; // Quotes the commands that messages suggest.
mod template; // The projects of `naru new`.
mod tree; // Reads the files of a project.
mod untrusted; // Packs the project of a stranger.
mod user_cache;
mod watch; // Notices changed files, for `naru dev`.

pub use advice::{
    database_paths::{DatabasePaths, PathChange},
    table_setup::TableSetup,
};
pub use build::{Artifact, BuildMode, BuildOptions, Builder, DrizzleConfig, LinuxTarget};
pub use environment::{EnvironmentError, environment_namespace};
pub use flags::{DeploymentArgs, EnvironmentArgs, ProgramArgs, variable};
pub use members::{Member, MembersError, commit_of_members, has_members, open_members};
pub use name::service_name;
pub use naru_wasm_spin::NATS_URL;
pub use needs::{
    BUILD_EXTENSION, BuildFile, BuildFileError, Existing, Inputs, Needs, Source, Target,
    check_database_variables, check_new_secrets, check_variables_are_read, claim_secrets, claim_variables,
    names_outside_stores, redis_labels,
};
pub use plan::{Plan, Report, default_application_name};
pub use program::{
    BUILD_LABEL, Content, DataUse, Extent, LocalWorkerd, PackedAssets, PackedImage, PrivateFile, Program,
    SplitArchive, read_file,
};
pub use registry_login::{auth_in, stored_auth};
pub use schema::UnappliedSchema;
pub use shell::shell_word;
pub use template::{Language, Template};
pub use tree::{EncodingError, ReadError, decode_text, read_text};
pub use untrusted::{UnfitHost, restrict_to_dir};
pub use watch::{Sources, Watched};
