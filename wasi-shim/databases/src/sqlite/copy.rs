//! Copies the databases of a volume to the data store.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::{AsRawFd as _, OwnedFd},
        unix::fs::FileExt as _,
    },
    path::Path,
    sync::Arc,
};

use naru_data_client::{
    DataService, Error, Request, Response,
    databases::{DatabaseName, DatabaseOperation},
};
use naru_wasm_engine::{ContainerContext, CopyError, data_service};
use rustix::fs::{Mode, OFlags};

use super::{files::database_path, job, policy};
use crate::DatabaseError;

const MAX_DATABASES: usize = 1000;
/// The beginning of a file with pages of 4,096 bytes and a rollback journal, as guests write it.
const USUAL_HEADER: &[u8; 20] = b"SQLite format 3\0\x10\x00\x01\x01";
/// The file into which any other is converted. No label has this name, since a dot would be escaped.
const CONVERTED: &str = ".converted.db";
/// The pages between two lines of progress: 16 MiB.
const REPORT_PAGES: u32 = 4096;

/// The copy of the container's mounted databases. A database of the same name becomes a restore point.
pub struct DatabaseCopy {
    context: Arc<ContainerContext>,
    service: Arc<dyn DataService>,
    dir: Arc<OwnedFd>,
    names: Vec<DatabaseName>,
    /// The databases that the owner had in the data store before.
    earlier: Vec<DatabaseName>,
}

impl DatabaseCopy {
    /// `None` if the container has no mounted databases.
    pub async fn begin(context: &Arc<ContainerContext>, owner: &str) -> Result<Option<Self>, CopyError> {
        let settings = &context.settings.sqlite;
        if settings.owner.is_some() || settings.dir.is_temporary {
            return Ok(None);
        }
        let path = settings.dir.path.clone();
        let listed = run_job(context, move || Ok(list(&path)?)).await;
        let (dir, labels) =
            listed.map_err(|error| CopyError(format!("cannot list the SQLite databases: {error}")))?;
        let service = data_service(context.host.clone());
        let earlier = match service.call(Request::ListDatabases(Some(owner.into()))).await {
            Ok(Response::Databases(all)) => all.into_iter().map(|database| database.name).collect(),
            other => {
                return Err(CopyError(other.err().unwrap_or_else(Error::unexpected_response).to_string()));
            }
        };
        let names = labels.into_iter().map(|label| DatabaseName { owner: owner.into(), label }).collect();
        Ok(Some(Self { context: context.clone(), service, dir: Arc::new(dir), names, earlier }))
    }

    /// Returns the number of databases that have any content.
    pub async fn run(&self) -> Result<usize, CopyError> {
        let mut count = 0;
        for name in &self.names {
            let failed = |reason: String| {
                CopyError(format!("cannot copy the database {:?}: {reason:.500}", name.label))
            };
            count += usize::from(self.copy(name).await.map_err(failed)?);
        }
        Ok(count)
    }

    /// Deletes the databases that [`Self::run`] has added, as far as that is possible.
    pub async fn undo(&self) {
        for name in self.names.iter().filter(|name| !self.earlier.contains(name)) {
            if let Err(Error::Unavailable(_)) = self.service.database(name, DatabaseOperation::Delete).await {
                return;
            }
        }
    }

    /// Returns false for an empty file.
    async fn copy(&self, name: &DatabaseName) -> Result<bool, String> {
        let (dir, label) = (self.dir.clone(), name.label.clone());
        self.context.log_line(&format!("checking the database {label:?}"));
        let checked = run_job(&self.context, move || checked_file(&dir, &label)).await;
        let Some(file) = checked.map_err(|error| error.to_string())? else { return Ok(false) };
        name.check().map_err(|error| error.to_string())?;
        let progress = |done: u32, total: u32| {
            if done.is_multiple_of(REPORT_PAGES) {
                self.context
                    .log_line(&format!("copying the database {:?}: {done} of {total} pages", name.label));
            }
        };
        naru_sqlite_vfs::import(&*self.service, name, file, progress)
            .await
            .map_err(|error| error.to_string())?;
        Ok(true)
    }
}

/// Runs `work` on a thread of the namespace's share.
async fn run_job<T: Send + 'static>(
    context: &Arc<ContainerContext>,
    work: impl FnOnce() -> Result<T, DatabaseError> + Send + 'static,
) -> Result<T, DatabaseError> {
    let thread = job::JOBS.share(&context.namespace).take(1).await;
    job::run(context, move || {
        let _thread = thread;
        work()
    })
    .await
}

/// Opens the directory, and finds the labels with which guests can open its files. Blocks.
fn list(path: &Path) -> io::Result<(OwnedFd, Vec<String>)> {
    let dir = rustix::fs::open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let (own_path, mut labels) = (format!("/proc/self/fd/{}", dir.as_raw_fd()), Vec::new());
    for entry in fs::read_dir(&own_path)? {
        let name = entry?.file_name();
        let Some(stem) = name.to_str().and_then(|name| name.strip_suffix(".db")) else { continue };
        let label = percent_encoding::percent_decode_str(stem).decode_utf8_lossy();
        if database_path(&dir, &label) == format!("{own_path}/{stem}.db") {
            labels.push(label.into_owned());
        }
        if labels.len() > MAX_DATABASES {
            return Err(io::Error::other(format!("there are more than {MAX_DATABASES}")));
        }
    }
    labels.sort();
    Ok((dir, labels))
}

/// A file with all committed transactions of the database, in the form that an import takes. `None` if it has none. Blocks.
fn checked_file(dir: &OwnedFd, label: &str) -> Result<Option<File>, DatabaseError> {
    let path = database_path(dir, label);
    let (file, mut header) = (open_regular(&path)?, [0; USUAL_HEADER.len()]);
    let is_other_format = file.read_exact_at(&mut header, 0).is_ok()
        && header[..16] == USUAL_HEADER[..16]
        && header != *USUAL_HEADER;
    if is_other_format {
        return converted(dir, &path).map(Some);
    }
    // Unlike a conversion, this needs no space, and obeys the CPU limit. It rolls back an interrupted transaction.
    let report: String =
        policy::open(&path, false)?.query_row("PRAGMA integrity_check(1)", [], |row| row.get(0))?;
    if report != "ok" {
        return Err(DatabaseError::Server(format!("the file is damaged: {}", report.replace('\n', " "))));
    }
    Ok((file.metadata()?.len() > 0).then_some(file))
}

/// Converts a database that another program has written, with a WAL or other pages. The result has no name.
fn converted(dir: &OwnedFd, source: &str) -> Result<File, DatabaseError> {
    policy::initialize()?;
    let target = format!("/proc/self/fd/{}/{CONVERTED}", dir.as_raw_fd());
    let _ = fs::remove_file(&target); // An interrupted attempt may have left it.
    let normalized = naru_sqlite_vfs::normalize(source.as_ref(), target.as_ref());
    let file = normalized
        .map_err(|error| DatabaseError::Server(error.to_string()))
        .and_then(|()| Ok(open_regular(&target)?));
    let _ = fs::remove_file(&target);
    file
}

/// Checks the type first, because opening a FIFO blocks and opening a device has side effects.
fn open_regular(path: &str) -> io::Result<File> {
    let found =
        File::from(rustix::fs::open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?);
    if !found.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    File::open(format!("/proc/self/fd/{}", found.as_raw_fd()))
}
