//! Passes each request to the kind of data that it is about.

use std::sync::Arc;

use futures::future::BoxFuture;
use naru_data_client::{
    DataService, Error, Id, Record, Request, Response, blobs::BlobOperation, wire::encode_request,
};
use naru_store::{DataStore, DataView, Store, Usage};

use crate::{
    blobs::{self, Blobs},
    databases::{self, Databases, Demand, Shortage},
    queues::{self, Queues},
    rows::{Clock, Rows},
    tenant::Tenant,
};

/// Executes requests for one term of this member's leadership. Its memory has only what may be lost, such as locks.
pub struct Executor {
    pub(crate) databases: Databases,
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
        let mut result = self.route(tenant, request.clone()).await;
        if let Err(error @ Error::QuotaExceeded(_)) = result {
            result = Box::pin(self.retry_at_quota(tenant, &request, error)).await;
        }
        if matches!(result, Err(Error::QuotaExceeded(_) | Error::NotFound(_)))
            && let Some((store, id)) = upload(&request)
        {
            // If this fails, the upload is deleted once it is silent.
            drop(Box::pin(self.blobs.execute(tenant, store, BlobOperation::Abort(id))).await);
        }
        result
    }

    /// The history of databases gives way to blobs and messages, as it does to commits. Returns `error` if the request
    /// still does not fit.
    async fn retry_at_quota(
        &self,
        tenant: &Tenant,
        request: &Request,
        error: Error,
    ) -> Result<Response, Error> {
        let demand = match request {
            Request::Blob(_, BlobOperation::Append { .. }) => Demand::Part,
            _ => Demand::Commit(Usage::row_bytes(0, encode_request(request).len())),
        };
        let mut shortage = Shortage::new(&self.databases, tenant, upload(request).map(|(_, id)| id), None);
        while let Some(quota) = shortage.relieve(tenant.quota, demand).await? {
            let result = self.route(&Tenant { quota, ..tenant.clone() }, request.clone()).await;
            if !matches!(result, Err(Error::QuotaExceeded(_))) {
                return result;
            }
        }
        Err(error)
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

/// The blob store and the id of the upload that a request belongs to.
fn upload(request: &Request) -> Option<(&str, Id)> {
    match request {
        Request::Blob(
            store,
            BlobOperation::Append { content, .. }
            | BlobOperation::Finish { content, .. }
            | BlobOperation::FinishIf { content, .. },
        ) => Some((store.as_str(), *content)),
        _ => None,
    }
}

/// Passes all data of the namespace with this uid to `emit`, and stops at its first error. Blocks.
pub fn export(
    view: &DataView,
    namespace: &str,
    emit: &mut dyn FnMut(Record) -> Result<(), Error>,
) -> Result<(), Error> {
    // In a restore, the former content of a database could take the space that the blobs need.
    blobs::export(view, namespace, emit)?;
    databases::export(view, namespace, emit)?;
    queues::export(view, namespace, emit)
}

/// An estimate of the bytes that the restore of a database's or a blob store's record counts towards the quota.
pub fn usage_bytes(record: &Record) -> u64 {
    /// More than the rows that name a container or an object, with those that remain of one that it replaces.
    const RECORD_BYTES: u64 = 320;
    let row = |len| Usage::row_bytes(databases::PageKey::BYTES, len);
    match record {
        Record::Pages(pages) => pages.iter().map(|page| row(page.data.len())).sum(),
        Record::Chunk(chunk) => row(chunk.len()),
        Record::Container { container, .. } => RECORD_BYTES + Usage::row_bytes(container.len(), 0),
        Record::Object { name, .. } => {
            RECORD_BYTES + Usage::row_bytes(name.container.len() + name.object.len(), 0)
        }
        Record::Database { .. } | Record::End | Record::Message { .. } => 0,
    }
}
