//! Flags of `naru blob`.

use std::path::PathBuf;

use clap::Subcommand;

use super::target::TargetArgs;

#[derive(Debug, Subcommand)]
pub enum BlobCommand {
    /// Save all blobs of an application as files, named by their keys in S3. Stop the application first.
    Export {
        /// The directory to create.
        dir: PathBuf,
        #[command(flatten)]
        target: TargetArgs,
    },
}
