//! Flags of `naru kv`.

use std::{ffi::OsString, path::PathBuf};

use clap::{Args, Subcommand};

use super::values::{OutputFormat, name};

#[derive(Debug, Args)]
pub struct KeyValueArgs {
    /// The kubeconfig of the cluster [default: that of kubectl if it is Naru, else ~/.naru/kubeconfig].
    #[arg(long, value_name = "FILE", global = true)]
    pub kubeconfig: Option<PathBuf>,
    /// The namespace of the store [default: that of the kubeconfig].
    #[arg(short, long, global = true, value_parser = name)]
    pub namespace: Option<String>,
    /// The name of the store. A Spin application's store is named after it; `naru kv ls --stores` lists them.
    #[arg(short, long, value_name = "NAME", default_value = "default", global = true)]
    pub store: String,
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
