//! The report of a verification or a repair, for the operator.

use std::{collections::HashMap, fmt, path::PathBuf};

use crate::StoreKind;

/// The state of one store's files on a stopped server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreFinding {
    pub store: StoreKind,
    /// The damaged files. Empty if the store is intact.
    pub problems: Vec<String>,
    pub remedy: Remedy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    NotNeeded,
    /// The next start rebuilds the damaged files, and nothing is lost.
    NextStart,
    /// The next start gets a fresh copy, if a majority of the voters have intact ones.
    OtherMembers,
    /// Writes may be lost, so the store does not start before `naru repair`.
    Command,
}

/// The outcome of `naru repair` for one damaged store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repaired {
    pub store: StoreKind,
    pub problems: Vec<String>,
    pub losses: Vec<Loss>,
    /// The directory that has the damaged files now.
    pub old_files: PathBuf,
}

/// Something that a repaired store lacks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Loss {
    #[error(
        "the state file is missing or does not say what it should have, so anything may be lost or outdated"
    )]
    State,
    #[error("the log entries {first} to {last} are unreadable, and their writes are lost")]
    Entries { first: u64, last: u64 },
    #[error("the end of the log is unreadable or missing, so the latest writes may be lost")]
    LogEnd,
    #[error(
        "{lost} of the state file's {total} rows are unreadable, so as many objects or keys may be lost or outdated"
    )]
    Rows { lost: u64, total: u64 },
    #[error(
        "{0} readable rows are dropped, since the names of their databases, blob stores or queues are unreadable"
    )]
    UnnamedRows(u64),
    #[error(
        "the index of {0} pages is unreadable; their rows are saved, but further damage among them could go unnoticed"
    )]
    Index(usize),
    #[error(
        "{subject} has lost {lost} of its {total} rows in the store, so its data may be incomplete or outdated, and deleted data may be back"
    )]
    SpaceRows { subject: Subject, lost: u64, total: u64 },
    #[error("{0} may lack writes")]
    Writes(Subject),
    #[error("a namespace is lost; its databases, blobs, queues and keys are now in the namespace {0}")]
    Namespace(String),
}

/// An object, a key, or a part of the data store.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subject {
    /// The stores for guests know only the namespace's uid. Empty for an object outside of all namespaces.
    pub namespace: String,
    pub name: String,
}

impl Loss {
    /// Replaces the uid of a namespace by its name.
    pub(super) fn name_namespace(&mut self, names: &HashMap<String, String>) {
        if let Self::SpaceRows { subject, .. } | Self::Writes(subject) = self
            && let Some(name) = names.get(&subject.namespace)
        {
            subject.namespace.clone_from(name);
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Guests choose the names of keys, which must not control the terminal.
        write!(formatter, "{}", self.name.escape_debug())?;
        if self.namespace.is_empty() {
            return Ok(());
        }
        write!(formatter, " in the namespace {}", self.namespace.escape_debug())
    }
}
