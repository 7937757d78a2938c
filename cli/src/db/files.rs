//! `naru db import` and `export`.

use std::{
    fs::File,
    io::{self, ErrorKind},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail, ensure};
use naru_oci_fallback::Progress;

use super::{
    database::{Database, bytes, size},
    migrations::{self, MigrationFiles},
    parent,
    pipe::{SOURCE_FILE, TARGET_FILE},
};
use crate::{export, output, progress::shown, signals};

/// The endings of the files beside a database that SQLite takes for a part of it.
const JOURNALS: [&str; 2] = ["-wal", "-journal"];

pub async fn import(database: &Database<'_>, file: &Path) -> anyhow::Result<()> {
    let (name, old) = (&database.name, database.head().await?);
    let (shutdown, progress) = (signals::shutdown_token()?, Progress::default());
    let checking = format!("checking {}", file.display());
    let migrations = database.deployed_migrations().await?;
    let checked =
        shutdown.run_until_cancelled(shown(&checking, &progress, normalized(file, &migrations))).await;
    let checked = checked.unwrap_or_else(|| bail!("interrupted"));
    let checked =
        checked.with_context(|| format!("cannot import {}, so {name} is unchanged", file.display()))?;
    database.warn_if_unused(old);
    let sending = naru_sqlite_vfs::import(&*database.cluster.service, name, checked, report_to(&progress));
    let new = shutdown
        .run_until_cancelled(shown(&format!("importing {}", file.display()), &progress, sending))
        .await;
    let new = new.with_context(|| {
        format!("interrupted: `naru db history {}` shows whether the import was applied", database.flags())
    })?;
    let new = new.with_context(|| format!("cannot import {} as {name}", file.display()))?;
    output::say(format_args!("imported {} ({}) as {name}", file.display(), size(new.page_count)))?;
    database.undo_hint(old, new).await.map_or(Ok(()), output::say)
}

/// A checked copy of a SQLite file or a dump, in the form that the store takes. It has no name on the disk.
async fn normalized(file: &Path, migrations: &MigrationFiles) -> anyhow::Result<File> {
    let mut dir = tempfile::Builder::new();
    let dir = dir.prefix("naru-import-").permissions(std::fs::Permissions::from_mode(0o700)).tempdir();
    let dir = dir.context("cannot create a temporary directory; set TMPDIR")?;
    // SQLite looks for the journals beside the target of a link.
    let (source, copy) = (file.canonicalize()?, dir.path().join(SOURCE_FILE));
    ensure!(source.metadata()?.len() > 0, "the file is empty");
    tokio::task::spawn_blocking(move || copy_with_journals(&source, &copy))
        .await?
        .with_context(|| format!("cannot copy it to {}", dir.path().display()))?;
    let report = parent::normalize(dir.path(), migrations.clone()).await?;
    migrations::check_import(&report, migrations)?;
    Ok(File::open(dir.path().join(TARGET_FILE))?)
}

fn copy_with_journals(source: &Path, copy: &Path) -> io::Result<()> {
    for ending in [""].into_iter().chain(JOURNALS) {
        match File::open(with_ending(source, ending)) {
            Err(error) if error.kind() == ErrorKind::NotFound && !ending.is_empty() => {}
            opened => {
                io::copy(&mut opened?, &mut File::create_new(with_ending(copy, ending))?)?;
            }
        }
    }
    Ok(())
}

pub async fn export(database: &Database<'_>, file: &Path, replaces: bool) -> anyhow::Result<()> {
    let (name, shown_file) = (&database.name, file.display());
    if let Ok(existing) = file.symlink_metadata() {
        ensure!(existing.is_file(), "{shown_file} exists, and is not a regular file: choose another name");
        ensure!(replaces, "{shown_file} exists: choose another name, or replace it with --force");
    }
    if let Some(journal) =
        JOURNALS.iter().map(|ending| with_ending(file, ending)).find(|journal| journal.exists())
    {
        bail!("SQLite would apply {} to the new file, and damage it: choose another name", journal.display());
    }
    let head = database.head().await?;
    if head.page_count == 0 {
        return Err(database.not_found());
    }
    let (shutdown, progress) = (signals::shutdown_token()?, Progress::default());
    let draft = export::draft_file(file)?;
    let service = &*database.cluster.service;
    let receiving = naru_sqlite_vfs::export(
        service,
        name,
        head.version,
        head.page_count,
        draft.as_file(),
        report_to(&progress),
    );
    let received =
        shutdown.run_until_cancelled(shown(&format!("exporting {name}"), &progress, receiving)).await;
    received.context("interrupted")?.with_context(|| format!("cannot export {name}"))?;
    export::publish_file(draft, file, replaces)?;
    output::say(format_args!(
        "exported version {} of {name} to {shown_file} ({})",
        head.version.number,
        size(head.page_count)
    ))
}

fn report_to(progress: &Progress) -> impl FnMut(u32, u32) + Send {
    move |done_pages, total_pages| {
        progress.begin(bytes(total_pages));
        progress.add(bytes(done_pages));
    }
}

fn with_ending(file: &Path, ending: &str) -> PathBuf {
    let mut path = file.as_os_str().to_owned();
    path.push(ending);
    path.into()
}
