//! Rebuilds the damaged files of a server that has no other voter to get a copy from (docs/concepts/decisions/damage.md).
//!
//! A start, `naru repair` and `naru doctor` share one examination. It finds a state that is readable, and the entries that the log
//! has after it. All functions block.
//!
//! That state is the first one that the log continues without a hole: the current commit of `state.redb`, its other commit, or the
//! empty state. A flipped bit is corrected only in the state's `pages`, since the log's checksums of 32 bits are too short for that.
//!
//! **Invariants:** a start repairs a group only if no acknowledged write can be missing, and no damaged file is deleted.
//! Not here: replacing a copy from other members (`healing`).

mod examination;
mod frames; // Reads a damaged log.
mod member; // What a running member adds.
mod objects; // The rows of objects and keys.
mod pages; // Reads a damaged redb file.
mod rebuild;
mod report;
mod rows; // The rows of the data store.
mod staging; // Puts the new files in place.
mod survey; // Decides what a log lacks.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeSet, HashMap},
    fmt,
    path::Path,
    sync::Arc,
};

pub use self::report::{Loss, Remedy, Repaired, StoreFinding, Subject};
use self::{examination::Examination, rebuild::Rebuild, staging::Staging};
use super::{
    LocalCopy,
    checked_file::STATE_FILE,
    data::location,
    directory::{self, Directory},
};
use crate::{Damage, Encryptor, StoreError, StoreKind};

/// Finishes a repair that a crash has interrupted, if there is one.
pub fn finish(copy: &LocalCopy) -> Result<(), StoreError> {
    let dir = copy.dir()?;
    if staging::is_unfinished(&dir) {
        let _locked = lock(&dir)?;
        staging::finish(copy, &dir)?;
    }
    Ok(())
}

/// Repairs the copy that has `damage`, if that loses nothing. Otherwise, changes nothing and returns false.
pub fn without_loss(
    copy: &LocalCopy,
    damage: &Damage,
    encryptor: &Arc<Encryptor>,
) -> Result<bool, StoreError> {
    let dir = copy.dir()?;
    let _locked = lock(&dir)?;
    let mut examination = examine(copy, &dir)?;
    if damage.is_in_state() {
        examination.state_problem.get_or_insert_with(|| damage.problem.clone());
    }
    let id = directory::identity(&copy.store_dir)?.id;
    if examination.problems().is_empty()
        || examination.needs_operator()
        || examination.membership().voter_ids().any(|voter| voter != id)
        || matches!(copy.fence(), Ok(Some(_)))
    {
        return Ok(false);
    }
    let Repaired { store, problems, old_files, .. } =
        replace_files(copy, &examination, encryptor, &BTreeSet::new(), &HashMap::new())?;
    tracing::warn!(?problems, old_files = %old_files.display(), "repaired {store}, and nothing is lost: check this disk");
    Ok(true)
}

/// Repairs each damaged group of the stopped server in `store_dir`, with all that is readable.
pub fn accepting_loss(store_dir: &Path, encryptor: &Arc<Encryptor>) -> Result<Vec<Repaired>, StoreError> {
    let _locked = lock(store_dir)?;
    let mut groups = Vec::new();
    for copy in used_copies(store_dir) {
        let dir = copy.dir()?;
        if staging::is_unfinished(&dir) {
            staging::finish(&copy, &dir)?;
        }
        let examination = examine(&copy, &dir)?;
        if examination.membership().nodes().count() > 1 || !copy.others().is_empty() {
            return Err(StoreError::Unusable(
                "this server has other members, whose copies may have more: start it to get a fresh copy from a majority of \
                 them, or else go on with an intact one by `naru server --force-new-cluster`, or restore a snapshot"
                    .into(),
            ));
        }
        groups.push((copy, examination));
    }
    let (mut owners, mut names) = (BTreeSet::new(), HashMap::new());
    if groups.iter().any(|(_, examination)| !examination.losses().is_empty()) {
        for (_, examination) in &groups {
            if examination.store == StoreKind::Objects {
                names.extend(rebuild::namespaces(&objects::salvage(examination, encryptor)?.0));
            } else {
                owners.extend(examination.owners(encryptor)?);
            }
        }
    }
    let damaged = groups.iter().filter(|(_, examination)| !examination.problems().is_empty());
    damaged.map(|(copy, examination)| replace_files(copy, examination, encryptor, &owners, &names)).collect()
}

/// Verifies each group of the stopped server in `store_dir`. Writes nothing, and needs no encryption keys.
pub fn verify(store_dir: &Path) -> Result<Vec<StoreFinding>, StoreError> {
    let mut findings = Vec::new();
    if directory::check_format(store_dir).is_err() && super::check_format(store_dir).is_ok() {
        return Ok(findings);
    }
    for copy in used_copies(store_dir) {
        let (store, dir) = (copy.store, copy.dir()?);
        if staging::is_unfinished(&dir) {
            let problems = vec![format!("a repair in {} was interrupted", dir.display())];
            findings.push(StoreFinding { store, problems, remedy: Remedy::NextStart });
            continue;
        }
        let examination = examine(&copy, &dir)?;
        let problems = examination.problems();
        let remedy = if problems.is_empty() {
            Remedy::NotNeeded
        } else if examination.membership().voter_ids().count() > 1 {
            Remedy::OtherMembers
        } else if examination.needs_operator() {
            Remedy::Command
        } else {
            Remedy::NextStart
        };
        findings.push(StoreFinding { store, problems, remedy });
    }
    Ok(findings)
}

/// Examines the files, and adds the damage that the server has recorded while it ran.
fn examine(copy: &LocalCopy, dir: &Path) -> Result<Examination, StoreError> {
    let has_files = dir.join(STATE_FILE).exists() || directory::log_dir(dir).exists();
    let is_gone = dir == location::default_dir(&copy.store_dir) && directory::is_gone(dir);
    if copy.store == StoreKind::Data && !has_files && !is_gone {
        return Err(location::missing(dir, false));
    }
    let mut examination = Examination::of(copy.store, dir)?;
    match copy.damage()? {
        Some(damage) if damage.is_in_state() && !damage.is_loss => {
            examination.state_problem.get_or_insert(damage.problem);
        }
        // The files do not show the damage, so nothing says which writes it has cost.
        Some(damage) if examination.problems().is_empty() => {
            examination.log.add_gap(damage.problem, None, false);
        }
        _ => (),
    }
    Ok(examination)
}

/// `owners` has the uids of the namespaces with keys or rows, and `names` the names of the known ones.
fn replace_files(
    copy: &LocalCopy,
    examination: &Examination,
    encryptor: &Arc<Encryptor>,
    owners: &BTreeSet<String>,
    names: &HashMap<String, String>,
) -> Result<Repaired, StoreError> {
    let (id, staging) = (directory::identity(&copy.store_dir)?.id, Staging::begin(&examination.dir)?);
    let draft = staging.draft();
    let rebuild = Rebuild { examination, encryptor, id, into: &draft };
    let (problems, mut losses) = (examination.problems(), examination.losses());
    if losses.is_empty() {
        rebuild.damaged_files()?;
    } else {
        losses.extend(rebuild.readable(owners)?);
    }
    for loss in &mut losses {
        loss.name_namespace(names);
    }
    losses.sort();
    losses.dedup();
    let lines: Vec<_> = problems.iter().cloned().chain(losses.iter().map(ToString::to_string)).collect();
    staging.commit(&(lines.join("\n") + "\n"))?;
    Ok(Repaired { store: copy.store, problems, losses, old_files: staging::finish(copy, &examination.dir)? })
}

/// The groups that the server has ever started, or was restored with.
fn used_copies(store_dir: &Path) -> impl Iterator<Item = LocalCopy> {
    let is_used = move |store: &StoreKind| match store {
        StoreKind::Objects => directory::was_used(store_dir),
        StoreKind::KeyValue => store_dir.join(directory::SECONDARY_JOINED_FILE).exists(),
        StoreKind::Data => location::has_joined(store_dir),
    };
    let copies = StoreKind::ALL.into_iter().map(move |store| LocalCopy::new(store_dir, store));
    copies.filter(move |copy| is_used(&copy.store) || matches!(copy.damage(), Ok(Some(_))))
}

/// Creates nothing: a new directory for the log would hide that the old one is missing.
fn lock(dir: &Path) -> Result<Option<Directory>, StoreError> {
    dir.join(directory::FORMAT.marker).exists().then(|| Directory::lock_unchecked(dir)).transpose()
}

fn unreadable(path: &Path, error: &dyn fmt::Display) -> StoreError {
    StoreError::Unusable(format!("cannot read {}: {error}", path.display()))
}
