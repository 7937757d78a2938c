//! The responses to requests that write nothing.

use std::{collections::BTreeMap, sync::Arc};

use naru_data_client::{
    Error, Record, UnixMillis,
    databases::{DatabaseName, DatabaseSummary, MAX_PAGES, Page, RestorePoint, Version},
};
use naru_guest_store::SMALL_BYTES;
use naru_store::DataView;

use super::{
    database::{Database, value},
    layout::{self, Point, Table},
    retention::RECENT,
};
use crate::rows::unavailable;

/// Beyond these numbers of lists and of their entries, a client drops its whole cache.
const MAX_CHANGED_LISTS: usize = 1024;
const MAX_CHANGED_PAGES: usize = 8192;
const MAX_RESTORE_POINTS: usize = 1000;
/// With more changed pages, a `Begin` sends none of them: the client is likely to need only a few.
pub const MAX_ATTACHED_PAGES: usize = 32;
/// With these, the response still needs no reservation.
const MAX_ATTACHED_BYTES: usize = SMALL_BYTES - 1024;

/// The pages that may differ between `since` and the head. `None` means any page.
pub fn changed_pages(database: &Database, since: Version) -> Result<Option<Vec<u32>>, Error> {
    let Point { head, generation, .. } = database.state.current;
    if since == head.version {
        return Ok(Some(Vec::new()));
    }
    if database.find(since)?.is_none_or(|(point, _)| point.head.lineage != head.lineage) {
        return Ok(None);
    }
    let lists =
        database.rows(Table::Lists, &[generation, since.number + 1], &[generation, head.version.number])?;
    let mut pages = Vec::new();
    for (index, row) in lists.enumerate() {
        pages.extend(value::<Vec<u32>>(&row?)?);
        if index == MAX_CHANGED_LISTS || pages.len() > MAX_CHANGED_PAGES {
            return Ok(None);
        }
    }
    pages.retain(|page| *page <= head.page_count);
    pages.sort_unstable();
    pages.dedup();
    Ok(Some(pages))
}

/// Reads these pages of the head for the response to a `Begin`, up to [`MAX_ATTACHED_BYTES`].
pub fn attached_pages(database: &Database, numbers: Vec<u32>) -> Result<Vec<Page>, Error> {
    let (reader, mut pages, mut bytes) = (database.reader(database.state.current)?, Vec::new(), 0);
    for number in numbers {
        let Some(page) = reader.read([number])?.pop() else { continue };
        bytes += page.data.len();
        if bytes > MAX_ATTACHED_BYTES {
            break;
        }
        pages.push(page);
    }
    Ok(pages)
}

/// Whether a read must keep a version that was replaced at this time from being collected. Ordinary transactions end long
/// before, and so leave the pins to those who need them.
pub fn needs_pin(replaced: Option<UnixMillis>, now: UnixMillis) -> bool {
    replaced.is_some_and(|time| now.abs_diff(time) > RECENT / 4)
}

/// The response to a `Read`, from the view of any member. A version never changes, and the view that has it has all of its
/// pages. `None` if the view lacks it, or the leader must pin it. Blocks.
pub fn recent_pages(
    view: DataView,
    namespace: &Arc<str>,
    name: &DatabaseName,
    version: Version,
    numbers: Vec<u32>,
    now: UnixMillis,
) -> Result<Option<Vec<Page>>, Error> {
    let database = Database::load(view, namespace, &layout::space(name))?;
    let found = database.find(version)?.filter(|(_, replaced)| !needs_pin(*replaced, now));
    found.map(|(point, _)| database.reader(point)?.read(numbers)).transpose()
}

/// The versions that have pages, with the head, newest first.
pub fn history(database: &Database, before: Option<u64>) -> Result<Vec<RestorePoint>, Error> {
    let Some(through) = before.unwrap_or(u64::MAX).checked_sub(1) else { return Ok(Vec::new()) };
    let mut reasons = BTreeMap::new();
    for row in database.rows(Table::Marks, &[], &[])? {
        let row = row?;
        reasons.insert(layout::field(row.key(), 0), value::<String>(&row)?);
    }
    let current = Some(database.state.current).filter(|point| point.number() <= through).map(Ok);
    let replaced =
        database.versions(database.state.floor, through)?.rev().map(|kept| kept.map(|kept| kept.point));
    let mut points = Vec::new();
    for point in current.into_iter().chain(replaced) {
        let Point { head, time, .. } = point?;
        if head.page_count > 0 {
            let reason = reasons.remove(&head.version.number);
            points.push(RestorePoint { version: head.version, time, page_count: head.page_count, reason });
        }
        if points.len() == MAX_RESTORE_POINTS {
            break;
        }
    }
    Ok(points)
}

/// The databases that have pages, sorted by their spaces.
pub fn list(
    view: &DataView,
    namespace: &Arc<str>,
    owner: Option<&str>,
) -> Result<Vec<DatabaseSummary>, Error> {
    let mut summaries = Vec::new();
    for (space, usage) in view.spaces(namespace, &layout::space_prefix(owner)).map_err(unavailable)? {
        let Some(name) = layout::name(&space) else { continue };
        let Point { head, time, .. } = Database::load(view.clone(), namespace, &space)?.state.current;
        if head.page_count > 0 {
            summaries.push(DatabaseSummary {
                name,
                page_count: head.page_count,
                stored_bytes: usage.bytes,
                written: time,
            });
        }
    }
    Ok(summaries)
}

/// Passes the head of each database that has pages to `emit`. Blocks.
pub fn export(
    view: &DataView,
    namespace: &str,
    emit: &mut dyn FnMut(Record) -> Result<(), Error>,
) -> Result<(), Error> {
    let namespace: Arc<str> = namespace.into();
    for DatabaseSummary { name, page_count, .. } in list(view, &namespace, None)? {
        let database = Database::load(view.clone(), &namespace, &layout::space(&name))?;
        let reader = database.reader(database.state.current)?;
        emit(Record::Database { name, page_count })?;
        let mut after = Some(0);
        while let Some(page) = after {
            let (numbers, last) = reader.numbers_after(page, MAX_PAGES)?;
            if !numbers.is_empty() {
                emit(Record::Pages(reader.read(numbers)?))?;
            }
            after = last;
        }
        emit(Record::End)?;
    }
    Ok(())
}
