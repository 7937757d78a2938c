//! A data store in memory with one database, and a way to it that loses, repeats and falsifies requests.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use futures::future::BoxFuture;
use naru_data::{Clock, Executor, Tenant};
use naru_data_client::{
    DataService, Error, Id, Request, Response,
    databases::{DatabaseName, DatabaseOperation, DatabaseResponse, Head, Version},
};
use naru_sqlite_vfs::{Database, Maintenance, PageCache, Scratch, Table, Unlimited, rusqlite::Connection};
use naru_store::{DataStore, Store};
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tempfile::NamedTempFile;
use tokio::sync::oneshot;

/// The store without faults.
pub struct Backend {
    store: DataStore,
    objects: Store,
    now: Arc<AtomicU64>,
    executor: Mutex<Arc<Executor>>,
    tenant: Tenant,
}

/// The way of all clients to the backend.
pub struct Network {
    pub backend: Arc<Backend>,
    pub faults: Mutex<Faults>,
    pub reads: AtomicUsize,
    random: Mutex<StdRng>,
    /// Those that clients have got.
    heads: Mutex<HashMap<Version, Head>>,
    /// Commits that arrive later.
    delayed: Mutex<Vec<DatabaseOperation>>,
    /// Reports the next commit, which then waits.
    gate: Mutex<Option<(oneshot::Sender<()>, oneshot::Receiver<()>)>>,
}

#[derive(Clone, Copy, Default)]
pub struct Faults {
    /// Lost, late and repeated messages, new leaders, and collections.
    pub are_random: bool,
    pub has_no_lock: bool,
    pub defect: Option<Defect>,
}

/// A store that breaks the protocol.
#[derive(Clone, Copy)]
pub enum Defect {
    NoParentCheck,
    /// Readers get this head.
    StaleHead(Head),
    DroppedCommits,
}

/// A version as a file.
pub struct Export {
    pub connection: Connection,
    _file: NamedTempFile,
}

fn name() -> DatabaseName {
    DatabaseName { owner: "bank".into(), label: "default".into() }
}

fn leader(store: &DataStore, objects: &Store, now: &Arc<AtomicU64>) -> Arc<Executor> {
    let now = now.clone();
    Arc::new(Executor::new(store.clone(), objects.clone(), Clock::new(move || now.load(Relaxed))))
}

impl Backend {
    pub async fn execute(&self, operation: DatabaseOperation) -> Result<DatabaseResponse, Error> {
        let executor = self.executor.lock().clone();
        match executor.execute(&self.tenant, Request::Database(name(), operation)).await? {
            Response::Database(response) => Ok(response),
            response => panic!("{response:?}"),
        }
    }

    pub async fn head(&self) -> Head {
        match self.execute(DatabaseOperation::Begin { since: Version::default(), lock: None }).await {
            Ok(DatabaseResponse::Began { head, .. }) => head,
            response => panic!("{response:?}"),
        }
    }

    pub async fn restore(&self, version: Version) {
        let restore = DatabaseOperation::Restore { commit: Id::random(), version, to: None };
        while matches!(self.execute(restore.clone()).await.unwrap(), DatabaseResponse::Progress { .. }) {}
    }

    /// Exports a version, and checks its integrity.
    pub async fn export(&self, version: Version, page_count: u32) -> Result<Export, String> {
        let file = NamedTempFile::new().unwrap();
        naru_sqlite_vfs::export(self, &name(), version, page_count, file.as_file(), |_, _| ()).await.unwrap();
        let connection = Connection::open(file.path()).unwrap();
        match Table::query(&connection, "PRAGMA integrity_check") {
            Ok(report) if format!("{:?}", report.rows) == r#"[[Text("ok")]]"# => {
                Ok(Export { connection, _file: file })
            }
            report => Err(format!("the export is damaged: {report:?}")),
        }
    }

    /// Five seconds pass, and the leader's memory is lost.
    pub fn elect_leader(&self) {
        self.now.fetch_add(5000, Relaxed);
        *self.executor.lock() = leader(&self.store, &self.objects, &self.now);
    }

    /// Drops all versions that only transactions need, also those that are being read.
    pub async fn collect(&self) {
        self.now.fetch_add(70_000, Relaxed);
        let executor = self.executor.lock().clone();
        executor.collect(&self.tenant).await.unwrap();
    }
}

impl DataService for Backend {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, Error>> {
        let Request::Database(_, operation) = request else { panic!("{request:?}") };
        Box::pin(async move { self.execute(operation).await.map(Response::Database) })
    }
}

impl Network {
    pub fn new(seed: u64) -> Arc<Self> {
        let (store, objects, now) =
            (DataStore::in_memory(), Store::in_memory(), Arc::new(AtomicU64::new(1 << 40)));
        let executor = Mutex::new(leader(&store, &objects, &now));
        Arc::new(Self {
            backend: Arc::new(Backend {
                store,
                objects,
                now,
                executor,
                tenant: Tenant::unlimited("shop", "uid"),
            }),
            faults: Mutex::default(),
            reads: AtomicUsize::new(0),
            random: Mutex::new(StdRng::seed_from_u64(seed)),
            heads: Mutex::default(),
            delayed: Mutex::default(),
            gate: Mutex::default(),
        })
    }

    /// The database as another container has it.
    pub fn client(self: &Arc<Self>, cache_bytes: usize) -> Arc<Database> {
        Database::new(self.clone(), name(), Arc::new(Unlimited), PageCache::new(cache_bytes), None)
    }

    /// The database as a migration has it.
    pub fn maintainer(self: &Arc<Self>, scratch: fn() -> std::io::Result<std::fs::File>) -> Arc<Database> {
        let maintenance = Maintenance { scratch: Scratch::new(scratch), report: Box::new(|_| ()) };
        Database::new(self.clone(), name(), Arc::new(Unlimited), PageCache::new(1 << 20), Some(maintenance))
    }

    /// Runs `overtaking` while the first commit of `overtaken` is on its way. The store must have no lock.
    pub async fn race<A, B>(
        &self,
        overtaken: impl Future<Output = A>,
        overtaking: impl Future<Output = B>,
    ) -> (A, B) {
        let ((report, reported), (release, released)) = (oneshot::channel(), oneshot::channel());
        *self.gate.lock() = Some((report, released));
        let overtaking = async {
            reported.await.unwrap();
            let output = overtaking.await;
            release.send(()).unwrap();
            output
        };
        tokio::join!(overtaken, overtaking)
    }

    pub async fn deliver_delayed(&self) {
        let delayed = std::mem::take(&mut *self.delayed.lock());
        for operation in delayed {
            _ = self.backend.execute(operation).await;
        }
    }

    async fn send(&self, mut operation: DatabaseOperation) -> Result<DatabaseResponse, Error> {
        let faults = *self.faults.lock();
        match (&mut operation, faults.defect) {
            (DatabaseOperation::Begin { lock: None, .. }, Some(Defect::StaleHead(head))) => {
                return Ok(DatabaseResponse::Began { head, changed: None, pages: Vec::new() });
            }
            (DatabaseOperation::Begin { lock, .. }, _) if faults.has_no_lock => *lock = None,
            (&mut DatabaseOperation::Lock { since, .. }, _) => {
                // A leader that was replaced knows nothing newer than its client.
                let stale = self.heads.lock().get(&since).copied();
                if let Some(head) =
                    stale.filter(|_| faults.are_random && self.random.lock().random_ratio(1, 4))
                {
                    return Ok(DatabaseResponse::Began {
                        head,
                        changed: Some(Vec::new()),
                        pages: Vec::new(),
                    });
                }
                if faults.has_no_lock {
                    operation = DatabaseOperation::Begin { since, lock: None };
                }
            }
            (DatabaseOperation::Read { .. }, _) => _ = self.reads.fetch_add(1, Relaxed),
            (DatabaseOperation::Commit(commit), defect) => {
                let gate = self.gate.lock().take();
                if let Some((report, released)) = gate {
                    report.send(()).unwrap();
                    released.await.unwrap();
                }
                if matches!(defect, Some(Defect::NoParentCheck)) {
                    commit.parent = Some(self.backend.head().await.version);
                } else if matches!(defect, Some(Defect::DroppedCommits)) {
                    return Ok(DatabaseResponse::Committed {
                        head: self.backend.head().await,
                        is_contended: false,
                    });
                }
            }
            _ => {}
        }
        // A lost `Unlock` would only cost a second.
        if faults.are_random && !matches!(operation, DatabaseOperation::Unlock(_)) {
            self.send_unreliably(operation).await
        } else {
            self.backend.execute(operation).await
        }
    }

    async fn send_unreliably(&self, operation: DatabaseOperation) -> Result<DatabaseResponse, Error> {
        let (backend, fault) = (&self.backend, self.random.lock().random_range(0..1000));
        if fault < 160 && matches!(operation, DatabaseOperation::Commit(_)) {
            self.delayed.lock().push(operation.clone());
        }
        match fault {
            0..100 => return Err(Error::OutcomeUnknown),
            100..220 => return backend.execute(operation).await.and(Err(Error::OutcomeUnknown)),
            220..230 => return Err(Error::Unavailable("no leader is elected".into())),
            230..280 => _ = backend.execute(operation.clone()).await,
            280..320 => self.deliver_delayed().await,
            320..328 => backend.collect().await,
            328..331 => *backend.executor.lock() = leader(&backend.store, &backend.objects, &backend.now),
            _ => {}
        }
        let response = backend.execute(operation).await;
        // Responses overtake each other.
        if fault >= 900 {
            tokio::time::sleep(std::time::Duration::from_millis(fault % 10)).await;
        }
        response
    }
}

impl DataService for Network {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, Error>> {
        let Request::Database(_, operation) = request else { panic!("{request:?}") };
        Box::pin(async move {
            let response = self.send(operation).await?;
            if let DatabaseResponse::Began { head, .. } | DatabaseResponse::Committed { head, .. } = &response
            {
                self.heads.lock().insert(head.version, *head);
            }
            Ok(Response::Database(response))
        })
    }
}
