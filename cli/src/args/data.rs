//! Flags that the commands for the data store share.

use clap::Args;

use super::application::NamespaceArgs;

/// Chooses the application whose data is meant.
#[derive(Debug, Args)]
pub struct DataTarget {
    /// The application [default: that of the project in this directory].
    #[arg(long, value_name = "NAME")]
    pub app: Option<String>,
    #[command(flatten)]
    pub cluster: NamespaceArgs,
}
