//! Converts the entries of a log that follow its group's state.
//!
//! Members' states are at different positions, so they agree only if an entry has the effect that it had in format 1, and
//! leaves the digest alone. Earlier entries are dropped: a member that lacks them gets a snapshot.

use std::{path::Path, sync::Arc};

use naru_files::durable;
use openraft::EntryPayload;

use super::{ConversionError, rows::OldRows};
use crate::{
    Change, Encryptor, Op,
    raft::{Command, Log, LogId},
};

/// Creates a log in `dir` with the vote of `old`, and its entries after `applied`. `rows` is the data store's state there.
pub fn copy(
    old: &Log,
    applied: Option<LogId>,
    mut rows: Option<OldRows>,
    dir: &Path,
    encryptor: &Arc<Encryptor>,
) -> Result<(), ConversionError> {
    durable::create_dirs(dir, 0o777)?;
    let new = Log::create(dir, applied, old.vote(), encryptor.clone())?;
    let after = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
    let last = old.range().1;
    while new.range().1 < last {
        let mut entries = old.read_some(after(new.range().1), after(last))?;
        if entries.is_empty() {
            return Err(ConversionError::Invalid("the end of a log"));
        }
        for entry in &mut entries {
            if let EntryPayload::Normal(command) = &mut entry.payload {
                if let Some(rows) = &mut rows {
                    *command = settle(command, rows)?;
                }
                command.precedes_digests = true;
            }
        }
        new.extend(entries)?;
    }
    Ok(())
}

/// The writes that a command of the data store makes, without conditions.
fn settle(command: &Command, rows: &mut OldRows) -> Result<Command, ConversionError> {
    let mut transactions = Vec::new();
    for ops in command.transactions() {
        let [Op { change: Change::Data(write), .. }] = ops.as_slice() else {
            return Err(ConversionError::Invalid("an entry of the data store's log"));
        };
        transactions.extend(rows.settle(&write.0)?.map(|batch| vec![batch.into_op()]));
    }
    Ok(Command::new(transactions))
}
