//! Flags of `naru env`.

use clap::{Args, Subcommand};

use super::{
    application::{LossArgs, WaitArgs},
    target::TargetArgs,
    values::OutputFormat,
};

#[derive(Debug, Args)]
#[command(mut_args = |flag| if flag.get_id() == "output" { flag } else { flag.global(true) })]
pub struct EnvArgs {
    /// The output format.
    #[arg(short, long, value_name = "FORMAT", value_enum, default_value = "table")]
    pub output: OutputFormat,
    #[command(flatten)]
    pub target: TargetArgs,
    #[command(subcommand)]
    pub command: Option<EnvCommand>,
}

#[derive(Debug, Subcommand)]
pub enum EnvCommand {
    /// Set variables in a new version with the same image, and wait until that serves.
    Set {
        /// A name alone takes its value from this shell.
        #[arg(value_name = "NAME[=VALUE]", required = true)]
        variables: Vec<String>,
        #[command(flatten)]
        loss: LossArgs,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Remove variables in a new version with the same image, and wait until that serves.
    Unset {
        /// The names of the variables.
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
        #[command(flatten)]
        loss: LossArgs,
        #[command(flatten)]
        wait: WaitArgs,
    },
}
