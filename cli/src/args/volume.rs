//! Flags of `naru volume`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};

use super::{
    application::LossArgs,
    target::TargetArgs,
    values::{name, non_empty},
};

#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// Save the volume as a tar archive. The application is stopped meanwhile.
    Export {
        /// The file to create.
        file: PathBuf,
        /// Save a scheduled backup instead, and leave the application alone: `latest`, or the newest up to a time such as
        /// 2026-12-21T03:00:00Z.
        #[arg(long, value_name = "TIME", value_parser = non_empty)]
        backup: Option<String>,
        #[command(flatten)]
        loss: LossArgs,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Replace all files of the volume, and restart the application. Needs --app, and a confirmation.
    Import(VolumeImportArgs),
    /// Move the volume and its application to another host. The application is stopped meanwhile.
    Move {
        /// The new host [default: the one with the fewest volumes].
        #[arg(long, value_name = "HOST", value_parser = name)]
        to: Option<String>,
        #[command(flatten)]
        loss: LossArgs,
        #[command(flatten)]
        target: TargetArgs,
    },
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("source").args(["file", "backup", "empty"]).required(true))]
#[command(mut_arg("app", |app| app.required(true).help("The application")))]
pub struct VolumeImportArgs {
    /// An archive of `naru volume export`.
    pub file: Option<PathBuf>,
    /// Restore a scheduled copy instead: `latest`, or the newest up to a time such as 2026-12-21T03:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = non_empty)]
    pub backup: Option<String>,
    /// Start with an empty volume instead, into which you can load a dump.
    #[arg(long)]
    pub empty: bool,
    /// The host of the new volume [default: the present one, unless that is lost].
    #[arg(long, value_name = "HOST", value_parser = name)]
    pub to: Option<String>,
    /// Do not prompt for a confirmation.
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub target: TargetArgs,
}
