//! Flags of `naru kv`.

use std::{ffi::OsString, path::PathBuf};

use clap::{Args, Subcommand};

use super::{target::TargetArgs, values::OutputFormat};

#[derive(Debug, Args)]
#[command(mut_args = |flag| flag.global(true))]
pub struct KeyValueArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    /// A store of `naru kv ls --stores`, instead of --app [default: the application's; without one, the store `default`].
    #[arg(short, long, value_name = "NAME")]
    pub store: Option<String>,
    #[command(subcommand)]
    pub command: KeyValueCommand,
}

#[derive(Debug, Subcommand)]
pub enum KeyValueCommand {
    /// List the keys of a store.
    #[command(alias = "list")]
    Ls {
        /// List the namespace's stores and their sizes instead.
        #[arg(long)]
        stores: bool,
        /// The output format.
        #[arg(short, long, value_name = "FORMAT", default_value = "table")]
        output: OutputFormat,
    },
    /// Print the value of a key.
    Get { key: String },
    /// Set the value of a key.
    Put {
        key: String,
        /// The value [default: standard input].
        #[arg(allow_negative_numbers = true)]
        value: Option<OsString>,
    },
    /// Delete keys.
    Rm {
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<String>,
    },
    /// Save a store, with expiry and metadata, as commands for `redis-cli --pipe`. Stop its writers first.
    Export {
        /// The file to create.
        file: PathBuf,
    },
}
