//! Flags of `naru task` and `naru exec`.

use std::time::Duration;

use clap::Args;

use super::{target::TargetArgs, values::duration};

#[derive(Debug, Args)]
pub struct TaskArgs {
    /// A program of the image and its arguments, such as `python manage.py migrate`. No shell reads them.
    #[arg(value_name = "COMMAND", last = true, required = true)]
    pub command: Vec<String>,
    /// The time after which the cluster stops the command.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1h")]
    pub timeout: Duration,
    #[command(flatten)]
    pub target: TargetArgs,
}

#[derive(Debug, Args)]
pub struct ExecArgs {
    /// A program of the image and its arguments, such as `sh` or `psql -U postgres`.
    #[arg(value_name = "COMMAND", last = true, required = true)]
    pub command: Vec<String>,
    #[command(flatten)]
    pub target: TargetArgs,
}
