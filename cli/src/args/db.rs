//! Flags of `naru db`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};
use jiff::{Span, SpanRelativeTo, Timestamp};

use super::target::TargetArgs;

#[derive(Debug, Subcommand)]
pub enum DbCommand {
    /// List the databases of an application, or those of the namespace if there is no project here.
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Run SQL statements. Rows are printed as a table on a terminal, and else as lines with tabs between the values.
    Sql {
        /// The statements [default: standard input].
        sql: Option<String>,
        #[command(flatten)]
        database: DatabaseArgs,
    },
    /// Replace a database with a SQLite file or an SQL dump. Its present content becomes a restore point.
    Import {
        /// The file. No program may be writing to it.
        file: PathBuf,
        #[command(flatten)]
        database: DatabaseArgs,
    },
    /// Save a consistent copy of a database as a SQLite file, while the application goes on writing.
    Export {
        /// The file to create.
        file: PathBuf,
        /// Replace the file if it exists.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        database: DatabaseArgs,
    },
    /// List the versions to which a database can be restored, newest first.
    History {
        #[command(flatten)]
        database: DatabaseArgs,
    },
    /// Return a database to an earlier version. Its present content becomes a restore point, so this can be undone.
    Restore {
        /// A time such as 2026-03-01T09:30:00Z, a duration ago such as 10m or 2d, or a version of `naru db history`.
        #[arg(long, value_name = "TIME", value_parser = moment)]
        at: Moment,
        /// Leave the database as it is, and write the version to the one named LABEL or APPLICATION/LABEL.
        #[arg(long, value_name = "NAME")]
        to: Option<String>,
        #[command(flatten)]
        database: DatabaseArgs,
    },
    /// Delete a database with its history. You cannot undo this.
    #[command(mut_arg("app", |app| app.required(true).help("The application. This command has no default")))]
    Rm {
        /// Do not prompt for a confirmation.
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        database: DatabaseArgs,
    },
}

/// Chooses one database.
#[derive(Debug, Args)]
pub struct DatabaseArgs {
    /// The label with which the application opens the database.
    #[arg(long = "database", value_name = "LABEL", default_value = "default")]
    pub label: String,
    #[command(flatten)]
    pub target: TargetArgs,
}

/// The value of `--at`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    Version(u64),
    Time(Timestamp),
    Ago(Duration),
}

fn moment(text: &str) -> Result<Moment, String> {
    let ago = || text.parse::<Span>().ok()?.to_duration(SpanRelativeTo::days_are_24_hours()).ok();
    let moment = text.parse().ok().map(Moment::Version).or_else(|| text.parse().ok().map(Moment::Time));
    moment.or_else(|| ago().map(|ago| Moment::Ago(ago.unsigned_abs()))).ok_or_else(|| {
        "must be a time with a zone such as 2026-03-01T09:30:00Z, a duration such as 10m, or a version"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_a_version_a_time_or_a_duration() {
        assert_eq!(moment("12"), Ok(Moment::Version(12)));
        assert_eq!(moment("1970-01-01T01:00:05+01:00"), Ok(Moment::Time(Timestamp::from_second(5).unwrap())));
        for (text, minutes) in [("10m", 10), ("1h30m", 90), ("2d", 2880), ("1 hour ago", 60)] {
            assert_eq!(moment(text), Ok(Moment::Ago(Duration::from_mins(minutes))), "{text}");
        }
        for text in ["", "yesterday", "2026-03-01T09:30:00", "2026-03-01"] {
            assert!(moment(text).is_err(), "{text}");
        }
    }
}
