//! Flags of `naru queue`.

use std::{ffi::OsString, time::Duration};

use clap::Subcommand;
use naru_data_client::Id;

use super::target::TargetArgs;
use super::values::{OutputFormat, name, period};

#[derive(Debug, Subcommand)]
pub enum QueueCommand {
    /// List queues and schedules, with their backlog and their last and next run.
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Send a message, and print its id. For a schedule, this runs it now.
    Send {
        /// The queue or the schedule.
        #[arg(value_parser = name)]
        name: String,
        /// The message [default: standard input; for a schedule, its own body].
        #[arg(allow_negative_numbers = true)]
        body: Option<OsString>,
        /// Deliver it no earlier than after this time, such as 10m.
        #[arg(long, value_name = "DURATION", value_parser = period)]
        delay: Option<Duration>,
        /// Drop further messages with this key for ten minutes.
        #[arg(long, value_name = "KEY")]
        idempotency_key: Option<String>,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// List the messages that have used up their attempts. They are kept for 14 days.
    Failed {
        /// The queue or the schedule.
        #[arg(value_parser = name)]
        name: String,
        /// The output format. JSON has an object on each line, with the whole body.
        #[arg(short, long, value_name = "FORMAT", default_value = "table")]
        output: OutputFormat,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Give failed messages new attempts.
    Retry {
        /// The queue or the schedule.
        #[arg(value_parser = name)]
        name: String,
        /// The id of one message [default: all that have failed].
        id: Option<Id>,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Delete the messages of a queue. You cannot undo this.
    Purge {
        /// The queue or the schedule.
        #[arg(value_parser = name)]
        name: String,
        /// Delete only the failed messages.
        #[arg(long)]
        failed: bool,
        /// Do not prompt for a confirmation.
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        target: TargetArgs,
    },
}
