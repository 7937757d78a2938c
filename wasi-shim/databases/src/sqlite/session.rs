//! One connection to a SQLite database.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use naru_sqlite_vfs::{Counters, Database, Freshness, Intent, Session, VfsError};
use rusqlite::{Connection, TransactionState, hooks::AuthContext};

use super::{
    batch::{self, BatchResults},
    host::{SqliteHost, display_name},
    job, policy, statement,
    types::{BatchStatement, Column, ConnectionStatus, Row, Value},
};
use crate::{
    DatabaseError, Reservation,
    error::{TIMEOUT, within},
    interface::Rows,
    pool::Poolable,
};

pub struct SqliteSession {
    pub label: String,
    pub status: ConnectionStatus,
    host: Arc<SqliteHost>,
    backend: Backend,
}

enum Backend {
    File(FileSession),
    Replicated(Box<Session>),
}

struct FileSession {
    /// `None` while a job has it. A cancelled job closes it.
    open: Option<Box<OpenFile>>,
    /// Set by the authorizer.
    has_state: Arc<AtomicBool>,
}

struct OpenFile {
    connection: Connection,
    /// Keeps the directory open, and the file counted, until the connection is closed.
    _resources: Box<dyn Send>,
}

impl SqliteSession {
    pub async fn open_file(host: &Arc<SqliteHost>, label: &str) -> Result<Self, DatabaseError> {
        let permit = host.admit(false).await;
        let file = host.context.open_files.reserve().ok_or(DatabaseError::TooManyConnections)?;
        let (context, host, label) = (&host.context, host.clone(), label.to_owned());
        job::run(context, move || {
            let (_permit, mut connection) = (permit, host.open(&label)?);
            let has_state = Arc::<AtomicBool>::default();
            let flag = has_state.clone();
            connection.authorizer(Some(move |request: AuthContext<'_>| {
                flag.fetch_or(policy::is_stateful(&request), Relaxed);
                policy::authorize(request.action)
            }))?;
            let open = Some(Box::new(OpenFile { connection, _resources: Box::new((host.clone(), file)) }));
            let backend = Backend::File(FileSession { open, has_state });
            Ok(Self { label, status: ConnectionStatus::default(), host, backend })
        })
        .await
    }

    pub fn replicated(host: &Arc<SqliteHost>, label: &str, database: Arc<Database>) -> Self {
        let backend = Backend::Replicated(Box::new(Session::new(database)));
        Self { label: label.into(), status: ConnectionStatus::default(), host: host.clone(), backend }
    }

    /// Removes the counters of the last user.
    pub fn reset_counters(&mut self) {
        self.status = ConnectionStatus::default();
        if let Backend::Replicated(session) = &mut self.backend {
            session.reset_counters();
        }
    }

    /// Runs a statement. `memory` counts the arguments, and the result takes from the same account. With `may_share`, a read
    /// needs no new confirmation by the data store.
    pub async fn execute(
        &mut self,
        sql: String,
        parameters: Vec<Value>,
        memory: Reservation,
        may_share: bool,
    ) -> Result<Rows<Column, Row>, DatabaseError> {
        let intent = match Intent::of(&sql) {
            Intent::Read if may_share => Intent::SharedRead,
            intent => intent,
        };
        self.run(intent, move |connection| {
            statement::execute(connection, &sql, &parameters, memory.another())
        })
        .await
    }

    /// Runs statements as one transaction. `memory` is as for [`Self::execute`].
    pub async fn batch(
        &mut self,
        statements: Vec<BatchStatement>,
        memory: Reservation,
    ) -> Result<BatchResults, DatabaseError> {
        let intent = batch::intent(&statements);
        self.run(intent, move |connection| batch::execute(connection, &statements, memory.another())).await
    }

    /// That of the last call, if it has succeeded.
    pub fn freshness(&self) -> Freshness {
        match &self.backend {
            Backend::File(_) => Freshness::Unknown,
            Backend::Replicated(session) => session.freshness(),
        }
    }

    async fn run<T: Send + 'static>(
        &mut self,
        intent: Intent,
        work: impl Fn(&Connection) -> Result<T, DatabaseError> + Send + 'static,
    ) -> Result<T, DatabaseError> {
        // This remains if the call is cancelled.
        (self.status.is_closed, self.status.is_in_transaction) = (true, false);
        let limit =
            if self.host.context.settings.is_task { naru_sqlite_vfs::MAINTENANCE_TIMEOUT } else { TIMEOUT };
        let executed = within(limit, async {
            match &mut self.backend {
                Backend::File(file) => {
                    let work = move |open: Box<OpenFile>| (work(&open.connection), open);
                    let (result, open) = file.run(&self.host, work).await?;
                    self.status = ConnectionStatus {
                        changes: open.connection.changes(),
                        total_changes: open.connection.total_changes(),
                        last_insert_rowid: open.connection.last_insert_rowid(),
                        is_in_transaction: !open.connection.is_autocommit(),
                        is_closed: false,
                    };
                    file.open = Some(open);
                    result
                }
                Backend::Replicated(session) => {
                    let work = move |connection: &mut Connection| work(connection);
                    let result = session.execute(intent, work).await;
                    let Counters { changes, total_changes, last_insert_rowid } = session.counters();
                    self.status = ConnectionStatus {
                        changes,
                        total_changes,
                        last_insert_rowid,
                        is_in_transaction: session.is_in_transaction(),
                        is_closed: matches!(result, Err(VfsError::Closed | VfsError::Interrupted)),
                    };
                    result?
                }
            }
        });
        executed.await.map_err(|error| error.reported(&self.host.context, &display_name(&self.label)))
    }
}

impl FileSession {
    /// Gives the connection to a job.
    async fn run<T: Send + 'static>(
        &mut self,
        host: &SqliteHost,
        work: impl FnOnce(Box<OpenFile>) -> T + Send + 'static,
    ) -> Result<T, DatabaseError> {
        let state = self
            .open
            .as_ref()
            .ok_or(DatabaseError::Interrupted)?
            .connection
            .transaction_state(Some("main"))?;
        let permit = host.admit(state != TransactionState::None).await;
        let open = self.open.take().expect("checked above");
        job::run(&host.context, move || {
            let _permit = permit;
            Ok(work(open))
        })
        .await
    }

    /// A write leaves counters behind, which SQL functions return.
    fn is_clean(&self) -> bool {
        let is_unchanged = |OpenFile { connection, .. }: &OpenFile| {
            connection.is_autocommit()
                && connection.total_changes() == 0
                && connection.last_insert_rowid() == 0
        };
        self.open.as_deref().is_some_and(is_unchanged) && !self.has_state.load(Relaxed)
    }
}

impl Poolable for SqliteSession {
    const MAX_OPEN: usize = 256;

    /// The writers of one commit return their connections at once, and have half the cache each.
    fn max_idle(&self) -> usize {
        if matches!(self.backend, Backend::Replicated(_)) { 16 } else { 8 }
    }

    fn is_alive(&mut self) -> bool {
        true
    }

    fn is_clean(&self) -> bool {
        match &self.backend {
            Backend::File(file) => file.is_clean(),
            Backend::Replicated(session) => session.is_clean(),
        }
    }

    /// Closes a file's connection, which rolls back. SQLite has no other complete reset.
    async fn reset(&mut self) {
        if let Backend::File(file) = &mut self.backend {
            _ = file.run(&self.host, drop).await;
        }
    }
}

impl Drop for FileSession {
    fn drop(&mut self) {
        if let Some(open) = self.open.take() {
            job::drop_in_background(open);
        }
    }
}
