//! The data store as the rest of the control plane sees it.

use std::{path::PathBuf, sync::Arc, time::Duration};

use naru_apimachinery::{ApiClient, quota::DATA_BYTES};
use naru_data_client::{
    Error, Request, Response,
    blobs::BlobOperation,
    call_with_repetition,
    databases::{DatabaseName, DatabaseOperation},
    queues::QueueOperation,
    wire::encode_request,
};
use naru_guest_store::{Budget, Budgets, Group, SMALL_BYTES, report_usage};
use naru_guest_store_client::FAILOVER_TIMEOUT;
use naru_store::{DataStore, DataView, Store, StoreError, Transport};
use naru_tasks::Supervisor;
use tokio::sync::OwnedSemaphorePermit;

use super::{
    group::DataGroup,
    orphans,
    received::{Received, response_bytes},
    router::{Leadership, Origin, Router},
    upkeep,
};
use crate::{
    consumers::Consumers,
    executor::Executor,
    queues::QueueMetrics,
    rows::{Clock, unavailable},
    tenant::Tenant,
};

/// The least time between two reports about the history of one database.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

pub struct DataSettings {
    /// The transport to [`DataStore::serve_member`] of the other members.
    pub replication: Arc<dyn Transport>,
    /// The transport to [`crate::DataServer::for_members`] of the other members.
    pub forwarding: Arc<dyn Transport>,
    /// The limit for all namespaces together.
    pub max_bytes: u64,
    /// The store's directory, if it is not in that of the cluster's store.
    pub dir: Option<PathBuf>,
}

/// One member's handle on the data store. Clones share it.
#[derive(Clone)]
pub struct Data {
    pub(super) group: Arc<Group<DataGroup>>,
    pub(super) router: Arc<Router>,
    /// For the connections of pods and of other members together.
    pub(super) budgets: Arc<Budgets>,
    /// Separate, so that people can reach the data of a namespace whose pods use their whole budget.
    api_budgets: Arc<Budgets>,
    max_bytes: u64,
}

/// The share of an API request in its namespace's budget, until it is dropped.
pub struct Admission {
    _permit: OwnedSemaphorePermit,
    _budget: Arc<Budget>,
}

impl Data {
    /// `objects` is the cluster's store. Opens nothing.
    pub fn new(objects: Store, settings: DataSettings) -> Self {
        let DataSettings { replication, forwarding, max_bytes, dir } = settings;
        let group = Arc::new(Group::new(objects, DataGroup { transport: replication, dir }));
        Self {
            group,
            router: Arc::new(Router::new(forwarding)),
            budgets: Arc::default(),
            api_budgets: Arc::default(),
            max_bytes,
        }
    }

    /// Opens the store if it has been used, and starts the tasks. The cluster's store must have caught up.
    pub async fn start(&self, supervisor: &Supervisor) -> Result<(), StoreError> {
        self.group.open_if_used().await?;
        let (group, router) = (self.group.clone(), self.router.clone());
        supervisor.rely_on("data store", async move {
            let store = group.open_on_first_use().await;
            tokio::select! {
                biased;
                reason = store.stopped() => reason,
                () = router.follow_leader(store, &group.objects) => unreachable!("it never returns"),
            }
        });
        self.keep_on_leader(supervisor, "members of the data store", |data, leadership| async move {
            leadership.store.follow_members(&data.group.objects).await;
        });
        self.keep_on_leader(supervisor, "orphaned data", |data, leadership| async move {
            orphans::follow_owners(&leadership.store, &data.group.objects).await;
        });
        self.keep_on_leader(supervisor, "collection of data", |data, leadership| async move {
            upkeep::collect(&leadership, &data.group.objects, data.max_bytes).await;
        });
        Ok(())
    }

    /// Delivers the messages of Queues whenever this member leads the data store.
    pub fn start_dispatcher(
        &self,
        supervisor: &Supervisor,
        consumers: Arc<dyn Consumers>,
        api: ApiClient,
        metrics: QueueMetrics,
    ) {
        self.keep_on_leader(supervisor, "dispatcher of queues", move |data, leadership| {
            let (consumers, api, metrics) = (consumers.clone(), api.clone(), metrics.clone());
            async move {
                let tenants = Arc::new(move |namespace: &str| data.tenant(namespace));
                leadership.executor.queues.clone().dispatch(consumers, api, tenants, metrics).await;
            }
        });
    }

    /// Calls `report` with the namespace and the name of each database whose restore points this member deletes early.
    pub fn report_shortened_histories(
        &self,
        supervisor: &Supervisor,
        report: impl Fn(&str, &DatabaseName) + Clone + Send + 'static,
    ) {
        self.keep_on_leader(supervisor, "shortened histories", move |_, leadership| {
            let report = report.clone();
            async move {
                loop {
                    for (namespace, name) in leadership.executor.databases.shortened.take().await {
                        report(&namespace, &name);
                    }
                    tokio::time::sleep(REPORT_INTERVAL).await;
                }
            }
        });
    }

    /// Supervises a task that runs in each term of this member's leadership, and is dropped at its end.
    fn keep_on_leader<F, P>(&self, supervisor: &Supervisor, name: &str, task: F)
    where
        F: Fn(Self, Leadership) -> P + Clone + Send + 'static,
        P: Future<Output = ()> + Send + 'static,
    {
        let data = self.clone();
        supervisor.keep_endless(name, move || {
            let (data, task) = (data.clone(), task.clone());
            async move {
                loop {
                    let (leadership, superseded) = data.router.leadership().await;
                    let work = Box::pin(task(data.clone(), leadership));
                    if superseded.run_until_cancelled(work).await.is_some() {
                        return; // The supervisor reports it, and restarts it after a back-off.
                    }
                }
            }
        });
    }

    /// Starts the store once there is a Queue, and from then on writes the usage to the status of ResourceQuotas. For
    /// one member at a time; never returns.
    pub async fn follow_objects(self, client: ApiClient) {
        let store = upkeep::start_for_queues(&self.group).await;
        let usage = |namespace: &naru_store::Meta| {
            Some(store.view().and_then(|view| view.namespace_usage(&namespace.uid)).ok()?.bytes)
        };
        report_usage(&client, DATA_BYTES, &usage).await;
    }

    /// The replicated store of the rows, once it is open on this member.
    pub fn store(&self) -> Option<&DataStore> {
        self.group.store.get()
    }

    /// The limit for all namespaces together.
    pub fn max_bytes(&self) -> u64 {
        self.max_bytes
    }

    /// The namespace of this name as this member knows it.
    pub fn tenant(&self, namespace: &str) -> Option<Tenant> {
        Tenant::find(&self.group.objects.snapshot(), namespace, self.max_bytes)
    }

    /// As [`Data::tenant`], but also finds a namespace that was just created through another member.
    pub async fn latest_tenant(&self, namespace: &str) -> Result<Tenant, Error> {
        if let Some(tenant) = self.tenant(namespace) {
            return Ok(tenant);
        }
        self.group.objects.read_index().await.map_err(unavailable)?;
        self.tenant(namespace).ok_or_else(|| Error::NotFound(format!("namespace \"{namespace}\"")))
    }

    /// Reserves memory for an API request whose body has `body_bytes`, and for its response. It never waits, because the
    /// body is in memory already.
    pub fn admit(&self, tenant: &Tenant, request: &Request, body_bytes: usize) -> Result<Admission, Error> {
        request.check()?;
        let budget = self.api_budgets.get(&tenant.uid);
        let semaphore = if request.waits_for_lock() { &budget.waiters } else { &budget.requests };
        let bytes = body_bytes.max(response_bytes(request)).max(SMALL_BYTES);
        let Ok(permit) = semaphore.clone().try_acquire_many_owned(bytes as u32) else {
            return Err(Error::Unavailable("too many requests of the namespace are in flight".into()));
        };
        Ok(Admission { _permit: permit, _budget: budget })
    }

    /// Makes one attempt at a request, for a client that repeats it by itself. Only a request that adds data starts the store.
    pub async fn attempt(&self, tenant: &Tenant, request: Request) -> Result<Response, Error> {
        request.check()?;
        if adds_data(&request) {
            self.group.started().await?;
        } else if self.group.existing().await?.is_none() {
            let empty = Executor::new(DataStore::in_memory(), self.group.objects.clone(), Clock::system());
            return empty.execute(tenant, request).await;
        }
        let payload = encode_request(&request);
        self.router.execute(tenant, Received::new(request, payload), Origin::Client).await
    }

    /// Executes a request, and repeats it as [`naru_data_client::DataService::call`] describes.
    pub async fn call(&self, tenant: &Tenant, request: Request) -> Result<Response, Error> {
        call_with_repetition(&request, FAILOVER_TIMEOUT, || self.attempt(tenant, request.clone())).await
    }

    /// The latest rows of all namespaces; `None` if the store has never been used. With `allows_stale`, this member's,
    /// which need no leader.
    pub async fn view_for_backup(&self, allows_stale: bool) -> Result<Option<DataView>, Error> {
        if allows_stale && !self.group.is_used() {
            return Ok(None);
        }
        let store =
            if allows_stale { Some(self.group.started().await?) } else { self.group.existing().await? };
        let Some(store) = store else { return Ok(None) };
        if !allows_stale {
            store.read_index().await.map_err(unavailable)?;
        }
        store.view().map(Some).map_err(unavailable)
    }
}

/// Whether a request may leave rows in an empty store.
fn adds_data(request: &Request) -> bool {
    let is_deletion = matches!(
        request,
        Request::Database(_, DatabaseOperation::Delete)
            | Request::Blob(
                _,
                BlobOperation::Abort(_)
                    | BlobOperation::Clear
                    | BlobOperation::Delete { .. }
                    | BlobOperation::DeleteContainer(_)
            )
            | Request::Queue(_, QueueOperation::Purge { .. } | QueueOperation::Retry(_))
    );
    request.is_write() && !is_deletion
}
