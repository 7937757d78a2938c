//! Between ordinary SQLite files and the store.

use std::{
    fs::File,
    io::{self, Read as _, Write},
    os::unix::fs::FileExt as _,
    path::Path,
    sync::Arc,
};

use naru_data_client::{
    DataService, Id,
    databases::{Commit, DatabaseName, Head, MAX_DATABASE_PAGES, MAX_PAGES, PAGE_BYTES, Page, Version},
    page,
};
use rusqlite::{Connection, OpenFlags, config::DbConfig};

use crate::{VfsError, requests::Requests};

/// The beginning of a file with pages of 4,096 bytes and a rollback journal.
const HEADER: &[u8; 20] = b"SQLite format 3\0\x10\x00\x01\x01";

/// Whether the file begins like a SQLite database of any page size and journal mode.
pub fn is_database_file(path: &Path) -> io::Result<bool> {
    let (magic, mut start) = (&HEADER[..16], Vec::new());
    File::open(path)?.take(magic.len() as u64).read_to_end(&mut start)?;
    Ok(start == magic)
}

/// Checks an untrusted file, with its journal or WAL, and writes a copy that [`import`] takes. Blocks.
///
/// SQLite applies the journal to `source`, which must therefore be writable. `target` must be absent or empty.
pub fn normalize(source: &Path, target: &Path) -> Result<(), VfsError> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(source, flags)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
    // With an exclusive lock, the index of a WAL is in memory, and not in a mapped file.
    connection.execute_batch(
        "PRAGMA main.locking_mode = EXCLUSIVE; PRAGMA temp_store = MEMORY; PRAGMA cell_size_check = ON",
    )?;
    let report: String = connection.query_row("PRAGMA integrity_check(1)", [], |row| row.get(0))?;
    if report != "ok" {
        return Err(VfsError::Invalid(format!("the file is damaged: {:.300}", report.replace('\n', " "))));
    }
    connection.execute_batch(&format!("PRAGMA page_size = {PAGE_BYTES}"))?;
    let target =
        target.to_str().ok_or_else(|| VfsError::Invalid("the path of the copy is not UTF-8".into()))?;
    connection.execute("VACUUM INTO ?", [target])?;
    Ok(())
}

/// Replaces the database with a file from [`normalize`], atomically. `progress` gets the pages that are done, and their total.
pub async fn import(
    service: &dyn DataService,
    name: &DatabaseName,
    file: File,
    mut progress: impl FnMut(u32, u32) + Send,
) -> Result<Head, VfsError> {
    let (requests, page_count, file) = (Requests { service, name }, count_pages(&file)?, Arc::new(file));
    let (id, holder) = (Id::random(), Id::random());
    let mut commit =
        Commit { id, parent: None, parts: 0, pages: Vec::new(), page_count, holder, keeps_lock: false };
    for first in (1..=page_count).step_by(MAX_PAGES) {
        if !commit.pages.is_empty() {
            requests.stage(&mut commit).await?;
        }
        progress(first - 1, page_count);
        let file = file.clone();
        let encoded = tokio::task::spawn_blocking(move || encode(&file, part(first, page_count)));
        commit.pages = encoded.await.map_err(io::Error::from)??;
    }
    let (head, _) = requests.commit(commit).await?;
    progress(page_count, page_count);
    Ok(head)
}

/// Writes a version as an ordinary file, and checks each page's checksum. `progress` is as for [`import`].
pub async fn export(
    service: &dyn DataService,
    name: &DatabaseName,
    version: Version,
    page_count: u32,
    mut to: impl Write + Send,
    mut progress: impl FnMut(u32, u32) + Send,
) -> Result<(), VfsError> {
    for first in (1..=page_count).step_by(MAX_PAGES) {
        let numbers = part(first, page_count);
        let pages = Requests { service, name }.read(version, numbers.clone()).await?;
        // SQLite does not write some free pages.
        let mut contents = vec![[0; PAGE_BYTES]; numbers.len()];
        for page in &pages {
            let index = numbers.binary_search(&page.number);
            page::decode(page, &mut contents[index.map_err(|_| page::DamagedPage(page.number))?])?;
        }
        to.write_all(contents.as_flattened())?;
        progress(first - 1 + numbers.len() as u32, page_count);
    }
    Ok(to.flush()?)
}

/// The numbers of the pages in the request that begins with `first`.
fn part(first: u32, page_count: u32) -> Vec<u32> {
    (first..=page_count).take(MAX_PAGES).collect()
}

fn count_pages(file: &File) -> Result<u32, VfsError> {
    let (size, mut header) = (file.metadata()?.len(), [0; HEADER.len()]);
    if !size.is_multiple_of(PAGE_BYTES as u64)
        || file.read_exact_at(&mut header, 0).is_err()
        || header != *HEADER
    {
        return Err(VfsError::Invalid(format!(
            "the file is not a SQLite database with pages of {PAGE_BYTES} bytes and a rollback journal"
        )));
    }
    let page_count =
        u32::try_from(size / PAGE_BYTES as u64).ok().filter(|count| *count <= MAX_DATABASE_PAGES);
    page_count.ok_or_else(|| VfsError::Invalid("the database exceeds the limit of 1 GiB".into()))
}

fn encode(file: &File, numbers: Vec<u32>) -> io::Result<Vec<Page>> {
    let mut content = [0; PAGE_BYTES];
    let read = |number: u32| {
        file.read_exact_at(&mut content, u64::from(number - 1) * PAGE_BYTES as u64)?;
        Ok(page::encode(number, &content))
    };
    numbers.into_iter().map(read).collect()
}
