//! Finds out what one group's files still have, and chooses the state on which a repair builds. Writes nothing.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

use naru_files::format::FormatError;
use openraft::{EntryPayload, LogIdOptionExt as _, Membership};

use super::{
    Loss,
    frames::LogFiles,
    objects,
    pages::{Commit, Pages},
    rows,
    survey::LogSurvey,
    unreadable,
};
use crate::{
    Encryptor, Op, StoreError, StoreKind,
    damage::DamageLatch,
    raft::{
        Peer,
        checked_file::{CheckedFile, STATE_FILE},
        checkpoint::Position,
        data::Seed,
        directory::{self, FORMAT},
        integrity,
        segments::is_damage,
    },
};

pub struct Examination {
    pub store: StoreKind,
    pub dir: PathBuf,
    pub files: LogFiles,
    pub log: LogSurvey,
    pub base: Base,
    /// The damage of the state file, if it must be replaced.
    pub state_problem: Option<String>,
    pages: Option<Pages>,
}

/// A state that the log may continue.
#[derive(Debug, Default, PartialEq)]
pub struct Base {
    /// `None` for an empty state.
    pub commit: Option<Commit>,
    /// `None` if it is unknown.
    pub position: Option<Position>,
    /// The data that the state itself has lost.
    pub losses: Vec<Loss>,
    pub namespaces: BTreeSet<String>,
}

impl Examination {
    pub fn of(store: StoreKind, dir: &Path) -> Result<Self, StoreError> {
        if let Err(error @ StoreError::Unusable(_)) = directory::check_format(dir) {
            return Err(error);
        }
        let (files, path) = (LogFiles(directory::log_dir(dir)), dir.join(STATE_FILE));
        let mut log = files.survey()?;
        let pages = match Pages::open(&path) {
            Ok(pages) => Some(pages),
            Err(error) if is_damage(&error) => None,
            Err(error) => return Err(unreadable(&path, &error)),
        };
        let examine = if store == StoreKind::Data { rows::examine } else { objects::examine };
        let (mut bases, mut is_current_sound) = (Vec::new(), false);
        for commit in [Commit::Current, Commit::Found, Commit::Other] {
            let Some(base) = pages.as_ref().and_then(|pages| examine(pages, commit)) else { continue };
            if commit == Commit::Current {
                is_current_sound =
                    base.losses.is_empty() && !pages.as_ref().is_some_and(Pages::has_corrected);
                if base.position.as_ref().is_some_and(Seed::is_at) && files.numbers()?.is_empty() {
                    // A restored data store gets its log at its first start.
                    log = LogSurvey::default();
                    log.end_at(0);
                }
            }
            if base.position.as_ref().is_some_and(|position| log.ends_before(position)) {
                log.add_gap(format!("the end of the log in {} is missing", files.0.display()), None, false);
            }
            let is_whole = base.all_losses(&log).is_empty();
            bases.push(base);
            if is_whole {
                break;
            }
        }
        // The rows that came from a restore are in no log entry.
        let began_empty = if store == StoreKind::Data {
            log.entries.contains_key(&0)
        } else {
            !directory::is_restored(dir)
        };
        bases.push(if began_empty {
            Base { position: Some(Position::default()), ..Base::default() }
        } else {
            Base { losses: vec![Loss::State], ..Base::default() }
        });
        let mut base = choose(bases, &log);
        if base.commit.is_none() && log.entries.is_empty() && base.all_losses(&log) == [Loss::LogEnd] {
            // Neither a state nor an entry is readable, so more than the latest writes are lost.
            base.losses.push(Loss::State);
        }
        let state_problem = if pages.is_none() {
            let has_history = log.entries.contains_key(&0) || log.entries.is_empty();
            (store == StoreKind::Data || !began_empty || !has_history)
                .then(|| format!("{} is missing", path.display()))
        } else {
            let is_sound = is_current_sound && base.commit == Some(Commit::Current) && redb_accepts(dir)?;
            (!is_sound).then(|| format!("{} is corrupted", path.display()))
        };
        Ok(Self { store, dir: dir.into(), files, log, base, state_problem, pages })
    }

    /// Empty if the files are intact.
    pub fn problems(&self) -> Vec<String> {
        let format = FORMAT.check(&self.dir).err().filter(|error| matches!(error, FormatError::Corrupted(_)));
        let mut problems = Vec::from_iter(format.map(|error| error.to_string()));
        problems.extend(self.state_problem.iter().chain(&self.log.problems).cloned());
        if problems.is_empty() && !self.losses().is_empty() {
            problems.push(format!("files are missing from {}", self.files.0.display()));
        }
        problems
    }

    /// Empty if the base and the log together have every acknowledged write.
    pub fn losses(&self) -> Vec<Loss> {
        self.base.all_losses(&self.log)
    }

    /// Whether writes may be lost, or another version of Naru may have written the files.
    pub fn needs_operator(&self) -> bool {
        !self.losses().is_empty() || FORMAT.check(&self.dir).is_err()
    }

    /// The index of the first entry that the base lacks.
    pub fn first_index(&self) -> u64 {
        self.base.position.as_ref().and_then(|position| position.applied).next_index()
    }

    /// The last readable list of members.
    pub fn membership(&self) -> Membership<u64, Peer> {
        self.log.membership(self.base.position.as_ref()).cloned().unwrap_or_default()
    }

    /// The file and the commit of the base, unless that is empty.
    pub fn state(&self) -> Option<(&Pages, Commit)> {
        self.pages.as_ref().zip(self.base.commit)
    }

    /// Fails if a second pass over the base has found something else, as on a failing disk.
    pub fn check_unchanged(&self, found: Option<&Base>) -> Result<(), StoreError> {
        if found == Some(&self.base) {
            return Ok(());
        }
        Err(unreadable(&self.dir.join(STATE_FILE), &"it has changed since it was verified"))
    }

    /// The writes that the lost entries seem to have had.
    pub fn guess_lost_ops(&self, encryptor: &Encryptor) -> Vec<Op> {
        let mut ops = Vec::new();
        for entry in self.log.gaps.iter().flat_map(|gap| self.files.guess_entries(*gap, encryptor)) {
            if let EntryPayload::Normal(command) = entry.payload
                && entry.log_id.index >= self.first_index()
            {
                ops.extend(command.transactions().iter().flatten().cloned());
            }
        }
        ops
    }

    /// The uids of the namespaces that may have rows or keys in this store for guests.
    pub fn owners(&self, encryptor: &Encryptor) -> Result<BTreeSet<String>, StoreError> {
        let mut owners = self.base.namespaces.clone();
        for (_, slot) in self.log.entries.range(self.first_index()..) {
            let EntryPayload::Normal(command) = self.files.entry(slot, encryptor)?.payload else { continue };
            for op in command.transactions().iter().flatten() {
                owners.insert(
                    rows::batch_of(op).map_or(op.key.namespace(), |batch| &*batch.namespace).to_owned(),
                );
            }
        }
        owners.remove("");
        Ok(owners)
    }
}

impl Base {
    fn all_losses(&self, log: &LogSurvey) -> Vec<Loss> {
        let in_log = self.position.iter().flat_map(|position| log.losses_after(position));
        self.losses.iter().cloned().chain(in_log).collect()
    }
}

/// The first of `bases` with which nothing is lost. Without one, the first that has rows, preferably with a position.
fn choose(bases: Vec<Base>, log: &LogSurvey) -> Base {
    let rank = |base: &Base| {
        if base.all_losses(log).is_empty() {
            None
        } else {
            Some((base.commit.is_none(), base.position.is_none()))
        }
    };
    bases.into_iter().min_by_key(rank).expect("the empty state is one")
}

/// Whether the state file passes the check of a start, which also covers redb's own tables.
fn redb_accepts(dir: &Path) -> Result<bool, StoreError> {
    let path = dir.join(STATE_FILE);
    match CheckedFile::open(&path, false, DamageLatch::new(dir))
        .and_then(|file| integrity::verify(&Arc::new(file)))
    {
        Ok(()) => Ok(true),
        Err(error) if is_damage(&error) => Ok(false),
        Err(error) => Err(unreadable(&path, &error)),
    }
}
