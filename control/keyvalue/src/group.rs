//! Starts the Raft group of the key-value store on first use.
//!
//! The first use writes a record with the initial voters to the cluster's store. Every member that sees the record opens
//! the group. So any majority can start it, and no member is special.

use std::{sync::Arc, time::Duration};

use naru_keyvalue_client::Error;
use naru_store::{Change, Draft, Key, Op, Precondition, Scope, Store, StoreError, Transport};
use naru_tasks::BackoffSchedule;
use tokio::{
    sync::SetOnce,
    time::{sleep, timeout},
};

/// The resource of the record. The API does not serve it.
const RECORDS: &str = "groups.keyvalue.naru.dev";
/// The time that a request waits for the group to open on this member.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF: BackoffSchedule = BackoffSchedule::new(Duration::from_millis(200), Duration::from_secs(10));

pub struct Group {
    /// The cluster's store.
    pub objects: Store,
    pub values: SetOnce<Store>,
    transport: Arc<dyn Transport>,
}

impl Group {
    pub fn new(objects: Store, transport: Arc<dyn Transport>) -> Self {
        Self { objects, values: SetOnce::new(), transport }
    }

    /// The store of values. Starts the group if this is its first use.
    pub async fn started(&self) -> Result<&Store, Error> {
        match self.values.get() {
            Some(values) => Ok(values),
            None => Box::pin(self.start()).await,
        }
    }

    /// The store of values; `None` if it has never been used.
    pub async fn existing(&self) -> Result<Option<&Store>, Error> {
        if !self.values.initialized() {
            Box::pin(self.objects.read_index()).await.map_err(unavailable)?;
            if !self.is_used() {
                return Ok(None);
            }
        }
        self.started().await.map(Some)
    }

    /// Whether this member has the record.
    pub fn is_used(&self) -> bool {
        self.objects.snapshot().holds(RECORDS)
    }

    async fn start(&self) -> Result<&Store, Error> {
        if !self.is_used() {
            self.objects.read_index().await.map_err(unavailable)?;
            let record =
                serde_json::to_value(self.objects.voters()).and_then(|voters| Draft::from_value(&voters));
            let change = Change::Put(record.expect("voters are plain data"));
            let op = Op { key: record_key(), precondition: Precondition::Absent, change };
            match self.objects.transact(vec![op]).await {
                Ok(_) | Err(StoreError::Precondition { .. } | StoreError::OutcomeUnknown) => (),
                Err(error) => return Err(unavailable(error)),
            }
        }
        let opened = timeout(OPEN_TIMEOUT, self.values.wait()).await;
        opened
            .map_err(|_| Error::Unavailable("it has not started on this server; see the server's log".into()))
    }

    /// Opens the group on this member if the record exists.
    pub async fn open_if_used(&self) -> Result<(), StoreError> {
        let Some(record) = self.objects.snapshot().get(&record_key()) else { return Ok(()) };
        let voters =
            serde_json::from_slice(&record.json).map_err(|error| StoreError::Internal(error.into()))?;
        let _ = self.values.set(self.objects.open_secondary(voters, self.transport.clone()).await?);
        Ok(())
    }

    /// Waits for the record, and opens the group.
    pub async fn open_on_first_use(&self) -> &Store {
        let mut delay = BACKOFF.initial;
        loop {
            if let Some(values) = self.values.get() {
                return values;
            }
            let revision = self.objects.snapshot().revision();
            if let Err(error) = self.open_if_used().await {
                tracing::error!(%error, "cannot open the key-value store; will retry");
                sleep(delay).await;
                delay = BACKOFF.next(delay);
            } else if !self.values.initialized()
                && let Ok(mut watch) = self.objects.watch(Scope::all(RECORDS), revision)
            {
                let _ = watch.next().await;
            }
        }
    }
}

fn record_key() -> Key {
    Key::new(RECORDS, "", "values")
}

/// The client's error for a failure that wrote no value. Paths and other details go to the log only.
pub fn unavailable(error: StoreError) -> Error {
    match error {
        StoreError::NoLeader | StoreError::LagsBehind => Error::Unavailable(error.to_string()),
        StoreError::Full(_) => Error::QuotaExceeded("the disk of the key-value store is full".into()),
        error => {
            tracing::error!(%error, "the key-value store refused a request");
            Error::Unavailable("it has failed; see the server's log".into())
        }
    }
}
