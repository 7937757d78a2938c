//! Finds the data of one application in a snapshot, and writes it to a running cluster.
//!
//! Names decide, never uids, so the namespace may have been created anew. The application `shop` has the databases and the
//! blob store of that name, the queues `shop.*`, and the key-value stores `shop` and `shop.*`.
//!
//! Nothing is written until the whole snapshot has been checked, or if the databases and blobs would not fit into the quota.
//! Each database is replaced atomically. A database or a store of which the snapshot has nothing stays as it is.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read},
};

use bytes::Bytes;
use futures::future::BoxFuture;
use naru_data_client::{
    DataService, Error, Record, Replay, Request, Response,
    blobs::{BlobOperation, BlobResponse},
    databases::{DatabaseName, DatabaseOperation},
};
use naru_store::{Entry, Export, Key, ValueAttributes};
use tokio::runtime::Handle;

use crate::{Contents, NAMESPACES, OnProgress, RestoreError, SnapshotSource, Summary, read::Part};

/// Values are read until they have this many bytes, as the quota counts them, and then written together.
const BATCH_BYTES: u64 = 4 << 20;

/// The data of one application that a snapshot has.
#[derive(Debug)]
pub struct ApplicationData {
    pub summary: Summary,
    /// The application's share of the snapshot, without claims.
    pub contents: Contents,
    /// The labels of its databases, each with the bytes that it counts towards the quota.
    pub databases: BTreeMap<String, u64>,
    /// Whether its blob store has a container.
    pub has_blob_store: bool,
    /// The keys of its key-value stores.
    pub stores: BTreeMap<String, BTreeSet<String>>,
    blob_bytes: u64,
    filter: Filter,
}

/// Why an [`ApplicationTarget`] did not change a key-value store.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct WriteValuesError(pub String);

/// A key, its value and its attributes.
pub type StoredValue<'a> = (&'a str, Bytes, ValueAttributes<'a>);

/// The namespace of a running cluster that gets an application's data.
pub trait ApplicationTarget: Sync {
    fn data(&self) -> &dyn DataService;
    /// Deletes all keys of a key-value store but `kept`.
    fn retain_keys<'a>(
        &'a self,
        store: &'a str,
        kept: &'a BTreeSet<String>,
    ) -> BoxFuture<'a, Result<(), WriteValuesError>>;
    /// Sets these keys. One that has expired since the snapshot is absent afterwards.
    fn set<'a>(
        &'a self,
        store: &'a str,
        values: Vec<StoredValue<'a>>,
    ) -> BoxFuture<'a, Result<(), WriteValuesError>>;
}

/// Selects the records and values of an application.
#[derive(Debug)]
struct Filter {
    namespace: String,
    application: String,
    /// The namespace's uid in the snapshot; `None` if the snapshot lacks it.
    uid: Option<String>,
}

impl SnapshotSource {
    /// Reads the whole snapshot, checks it, and notes the data of an application.
    pub fn find_application(
        &self,
        namespace: &str,
        application: &str,
        on_progress: OnProgress,
    ) -> Result<ApplicationData, RestoreError> {
        let mut filter = Filter { namespace: namespace.into(), application: application.into(), uid: None };
        let (mut contents, mut databases, mut has_blob_store) = (Contents::default(), BTreeMap::new(), false);
        let mut blob_bytes = 0;
        let mut stores = BTreeMap::<String, BTreeSet<String>>::new();
        let summary = self.read(on_progress, |_, part| {
            match part {
                Part::Objects(objects) => {
                    filter.uid = namespace_uid(objects, namespace).map_err(|_| self.damaged())?;
                }
                Part::Values(values) => {
                    while let Some(entry) = filter.next_value(values).map_err(|_| self.damaged())? {
                        let (store, key) = store_and_key(&entry);
                        stores.entry(store.into()).or_default().insert(key.into());
                        contents.keys += 1;
                    }
                }
                Part::Data(owner, records) if owner.name == namespace => {
                    let mut label = String::new();
                    for record in filter.records(records) {
                        let record = record.map_err(|_| self.damaged())?;
                        contents.count(&record);
                        has_blob_store |= matches!(record, Record::Container { .. });
                        let bytes = naru_data::usage_bytes(&record);
                        match record {
                            Record::Database { name, .. } => {
                                label = name.label;
                                databases.insert(label.clone(), bytes);
                            }
                            Record::Pages(_) => *databases.entry(label.clone()).or_default() += bytes,
                            _ => blob_bytes += bytes,
                        }
                    }
                }
                Part::Data(..) | Part::File(..) => (),
            }
            Ok(())
        })?;
        Ok(ApplicationData { summary, contents, databases, has_blob_store, stores, blob_bytes, filter })
    }

    /// Writes the data that [`SnapshotSource::find_application`] has found. Needs a thread of a tokio runtime.
    ///
    /// Each database, blob store and key-value store of `data` gets the snapshot's state, and all others stay as they are.
    /// Messages are added. After an error, some of that has happened, and the call can be repeated.
    pub fn restore_application(
        &self,
        data: &ApplicationData,
        target: &dyn ApplicationTarget,
        on_progress: OnProgress,
    ) -> Result<(), RestoreError> {
        let read = self.read(on_progress, |about, part| match part {
            _ if *about != data.summary.about => Err(RestoreError::Replaced(self.name.clone())),
            Part::Values(values) => self.write_values(data, values, target),
            Part::Data(owner, records) if owner.name == data.filter.namespace => {
                self.write_records(&data.filter, records, target.data())
            }
            Part::Data(..) | Part::Objects(_) | Part::File(..) => Ok(()),
        });
        read.map(drop)
    }

    fn write_values(
        &self,
        data: &ApplicationData,
        values: &mut dyn Read,
        target: &dyn ApplicationTarget,
    ) -> Result<(), RestoreError> {
        let runtime = Handle::current();
        // Deleting first frees the quota.
        for (store, keys) in &data.stores {
            runtime.block_on(target.retain_keys(store, keys)).map_err(RestoreError::Values)?;
        }
        loop {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while bytes < BATCH_BYTES
                && let Some(entry) = data.filter.next_value(values).map_err(|_| self.damaged())?
            {
                bytes += entry.value_size();
                batch.push(entry);
            }
            if batch.is_empty() {
                return Ok(());
            }
            for entries in batch.chunk_by(|a, b| store_and_key(a).0 == store_and_key(b).0) {
                let values =
                    entries.iter().map(|entry| (store_and_key(entry).1, entry.value(), entry.attributes()));
                let written = target.set(store_and_key(&entries[0]).0, values.collect());
                runtime.block_on(written).map_err(RestoreError::Values)?;
            }
        }
    }

    fn write_records(
        &self,
        filter: &Filter,
        records: &mut dyn Iterator<Item = io::Result<Record>>,
        service: &dyn DataService,
    ) -> Result<(), RestoreError> {
        let failed = |source| RestoreError::Data { namespace: filter.namespace.clone(), source };
        let (runtime, mut replay, mut is_cleared) = (Handle::current(), Replay::new(service), false);
        for record in filter.records(records) {
            let record = record.map_err(|_| self.damaged())?;
            if matches!(record, Record::Container { .. }) && !std::mem::replace(&mut is_cleared, true) {
                runtime.block_on(clear_blobs(service, &filter.application)).map_err(failed)?;
            }
            runtime.block_on(replay.apply(record)).map_err(failed)?;
        }
        runtime.block_on(replay.finish()).map_err(failed)
    }
}

impl ApplicationData {
    /// Checks that the databases and blobs fit into the quota in place of the present ones. Changes nothing.
    pub async fn check_quota(&self, service: &dyn DataService) -> Result<(), RestoreError> {
        let failed = |source| RestoreError::Data { namespace: self.filter.namespace.clone(), source };
        let bytes = self.growth(service).await.map_err(failed)?;
        if bytes == 0 {
            return Ok(());
        }
        let name = DatabaseName { owner: self.filter.application.clone(), label: "default".into() };
        match service.database(&name, DatabaseOperation::CheckGrowth(bytes)).await {
            Err(source @ Error::QuotaExceeded(_)) => Err(RestoreError::TooLarge { bytes, source }),
            checked => checked.map(drop).map_err(failed),
        }
    }

    /// A database that shrinks frees nothing, since its former content stays as a restore point.
    async fn growth(&self, service: &dyn DataService) -> Result<u64, Error> {
        let owner = &self.filter.application;
        let Response::Databases(present) = service.call(Request::ListDatabases(Some(owner.clone()))).await?
        else {
            return Err(Error::unexpected_response());
        };
        let mut bytes = self.blob_bytes;
        for (label, wanted) in &self.databases {
            let present = present.iter().find(|database| database.name.label == *label);
            bytes += wanted.saturating_sub(present.map_or(0, |database| database.stored_bytes));
        }
        if !self.has_blob_store {
            return Ok(bytes);
        }
        match service.blob(owner, BlobOperation::Size).await? {
            BlobResponse::Count(freed) => Ok(bytes.saturating_sub(freed)),
            _ => Err(Error::unexpected_response()),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.contents == Contents::default() && !self.has_blob_store
    }

    /// Whether a queue or a key-value store of this name is the application's.
    pub fn owns(&self, name: &str) -> bool {
        self.filter.owns(name)
    }
}

impl Filter {
    fn owns(&self, name: &str) -> bool {
        name.split('.').next() == Some(self.application.as_str())
    }

    /// The application's records among those of its namespace.
    fn records(
        &self,
        records: impl Iterator<Item = io::Result<Record>>,
    ) -> impl Iterator<Item = io::Result<Record>> {
        let mut is_selected = false;
        records.filter(move |record| {
            is_selected = match record {
                Ok(Record::Database { name, .. }) => name.owner == self.application,
                Ok(Record::Container { store, .. } | Record::Object { store, .. }) => {
                    *store == self.application
                }
                Ok(Record::Message { queue, .. }) => queue.contains('.') && self.owns(queue),
                Ok(Record::Pages(_) | Record::Chunk(_) | Record::End) => is_selected,
                Err(_) => true,
            };
            is_selected
        })
    }

    fn next_value(&self, values: &mut dyn Read) -> io::Result<Option<Entry>> {
        while let Some(entry) = Export::read_entry(&mut *values)? {
            if self.uid.as_deref() == Some(entry.key.namespace()) && self.owns(store_and_key(&entry).0) {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }
}

fn namespace_uid(objects: &mut dyn Read, namespace: &str) -> io::Result<Option<String>> {
    let key = Key::new(NAMESPACES, "", namespace);
    while let Some(entry) = Export::read_entry(&mut *objects)? {
        if entry.key == key {
            return Ok(Some(entry.meta.uid.clone()));
        }
    }
    Ok(None)
}

/// The name of a value's key is `STORE/KEY`.
fn store_and_key(entry: &Entry) -> (&str, &str) {
    entry.key.name().split_once('/').unwrap_or_default()
}

async fn clear_blobs(service: &dyn DataService, store: &str) -> Result<(), Error> {
    loop {
        match service.blob(store, BlobOperation::Clear).await? {
            BlobResponse::Count(0) => return Ok(()),
            BlobResponse::Count(_) => (),
            _ => return Err(Error::unexpected_response()),
        }
    }
}
