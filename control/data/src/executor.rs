//! Passes each request to the kind of data that it is about.

use std::sync::Arc;

use futures::future::BoxFuture;
use naru_data_client::{DataService, Error, Record, Request, Response};
use naru_store::{DataStore, DataView, Store};

use crate::{
    blobs::{self, Blobs},
    databases::{self, Databases},
    queues::{self, Queues},
    rows::{Clock, Rows},
    tenant::Tenant,
};

/// Executes requests for one term of this member's leadership. Its memory has only what may be lost, such as locks.
pub struct Executor {
    databases: Databases,
    blobs: Blobs,
    pub(crate) queues: Arc<Queues>,
}

/// One namespace of an [`Executor`] in this process, for restores and tests.
pub struct LocalService {
    pub executor: Arc<Executor>,
    pub tenant: Tenant,
}

impl Executor {
    /// `objects` is the cluster's store, which has the Queues.
    pub fn new(store: DataStore, objects: Store, clock: Clock) -> Self {
        let rows = Rows { store, clock };
        Self {
            databases: Databases::new(rows.clone()),
            blobs: Blobs::new(rows.clone()),
            queues: Arc::new(Queues::new(rows, objects)),
        }
    }

    pub async fn execute(&self, tenant: &Tenant, request: Request) -> Result<Response, Error> {
        request.check()?;
        if !request.is_write() || matches!(request, Request::Database(..)) {
            return self.route(tenant, request).await;
        }
        // The history of databases gives way to blobs and messages, as it does to commits.
        let mut failures = 0;
        loop {
            let result = self.route(tenant, request.clone()).await;
            let is_full = matches!(result, Err(Error::QuotaExceeded(_)));
            if !is_full || self.databases.free_bytes(tenant, failures, None).await != Ok(true) {
                return result;
            }
            failures += 1;
        }
    }

    async fn route(&self, tenant: &Tenant, request: Request) -> Result<Response, Error> {
        match request {
            Request::Ping => Ok(Response::Done),
            Request::Database(name, operation) => {
                self.databases.execute(tenant, &name, operation).await.map(Response::Database)
            }
            Request::Blob(store, operation) => {
                self.blobs.execute(tenant, &store, operation).await.map(Response::Blob)
            }
            Request::Queue(queue, operation) => {
                self.queues.execute(tenant, &queue, operation).await.map(Response::Queue)
            }
            Request::ListDatabases(owner) => {
                self.databases.list(tenant, owner).await.map(Response::Databases)
            }
            Request::ListQueues => self.queues.list(tenant).await.map(Response::Queues),
        }
    }

    /// Deletes the namespace's rows that are no longer needed: old versions, replaced and abandoned content, and expired
    /// messages. The leader calls it regularly. A failure of one kind of data does not hold up the others.
    pub async fn collect(&self, tenant: &Tenant) -> Result<(), Error> {
        let databases = self.databases.collect(tenant).await;
        let blobs = self.blobs.collect(tenant).await;
        self.queues.collect(tenant).await.and(databases).and(blobs)
    }
}

impl DataService for LocalService {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(self.executor.execute(&self.tenant, request))
    }
}

/// Passes all data of the namespace with this uid to `emit`, and stops at its first error. Blocks.
pub fn export(
    view: &DataView,
    namespace: &str,
    emit: &mut dyn FnMut(Record) -> Result<(), Error>,
) -> Result<(), Error> {
    databases::export(view, namespace, emit)?;
    blobs::export(view, namespace, emit)?;
    queues::export(view, namespace, emit)
}
