//! Flags of `naru secret`.

use std::path::PathBuf;

use clap::Subcommand;

use super::{
    application::{LossArgs, WaitArgs},
    target::TargetArgs,
    values::OutputFormat,
};

#[derive(Debug, Subcommand)]
pub enum SecretCommand {
    /// Set secrets, and wait until all versions that serve have them.
    Set {
        /// A name alone takes its value from this shell, else from standard input or a hidden prompt.
        #[arg(value_name = "NAME[=VALUE]", required_unless_present = "env_file")]
        secrets: Vec<String>,
        /// Set all variables of a .env file as secrets. May be repeated.
        #[arg(long, value_name = "FILE")]
        env_file: Vec<PathBuf>,
        #[command(flatten)]
        loss: LossArgs,
        #[command(flatten)]
        wait: WaitArgs,
        /// The output format.
        #[arg(short, long, value_name = "FORMAT", default_value = "table")]
        output: OutputFormat,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// List the names of the secrets.
    Ls {
        /// The output format.
        #[arg(short, long, value_name = "FORMAT", default_value = "table")]
        output: OutputFormat,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Remove secrets, and wait until no version that serves has them.
    Rm {
        /// The names of the secrets.
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
        #[command(flatten)]
        loss: LossArgs,
        #[command(flatten)]
        wait: WaitArgs,
        /// The output format.
        #[arg(short, long, value_name = "FORMAT", default_value = "table")]
        output: OutputFormat,
        #[command(flatten)]
        target: TargetArgs,
    },
}
