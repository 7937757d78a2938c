//! Turns the operations on one store into reads and transactions.

use std::sync::Arc;

use bytes::Bytes;
use naru_apimachinery::quota::KEY_VALUE_BYTES;
use naru_keyvalue_client::{Error, KeyPage, MAX_BATCH_BYTES, MAX_BATCH_KEYS, Operation, Request, Response};
use naru_store::{
    Change, Entry, Key, Op, Precondition, Quota, Snapshot, StoreError, ValueWrite, incremented,
};

use crate::{
    group::{Group, unavailable},
    tenant::{Tenant, store_and_key},
};

/// How often a swap is proposed while other writers keep rewriting the expected value.
const SWAP_ATTEMPTS: usize = 16;

/// The result of a transaction with a known outcome.
enum Transacted {
    /// Has the result of the last operation.
    Applied(Option<Arc<Entry>>),
    /// Has the entry that the rejected operation found.
    Rejected(Option<Arc<Entry>>),
}

pub async fn execute(group: &Group, tenant: &Tenant, request: &Request) -> Result<Response, Error> {
    request.check()?;
    let key = |name: &str| tenant.key(&request.store, name);
    let op = |name: &str, change| Op { key: key(name), precondition: Precondition::Any, change };
    let set = |value: &[u8]| Change::Value(ValueWrite::set(value, tenant.quota));
    match &request.operation {
        Operation::Get(names) => get(&latest(group).await?, names.iter().map(|name| key(name))),
        Operation::Exists(name) => Ok(Response::Flag(latest(group).await?.get(&key(name)).is_some())),
        Operation::List(cursor) => {
            Ok(Response::Keys(list(&latest(group).await?, tenant, &request.store, cursor.as_deref())))
        }
        Operation::Set(pairs) => {
            let ops = pairs.iter().map(|(name, value)| op(name, set(value))).collect();
            match transact(group, ops).await? {
                Transacted::Applied(_) => Ok(Response::Done),
                Transacted::Rejected(_) => Err(quota_exceeded(group, tenant)),
            }
        }
        Operation::Delete(names) => {
            let ops = names.iter().map(|name| op(name, Change::Delete)).collect();
            transact(group, ops).await.map(|_| Response::Done)
        }
        Operation::Increment { key: name, delta } => {
            let change = Change::Value(ValueWrite::increment(*delta, tenant.quota));
            match transact(group, vec![op(name, change)]).await? {
                Transacted::Applied(counter) => {
                    incremented(counter.as_deref(), 0).map(Response::Counter).ok_or(Error::OutcomeUnknown)
                }
                Transacted::Rejected(found) if incremented(found.as_deref(), *delta).is_none() => {
                    Err(Error::NotACounter)
                }
                Transacted::Rejected(_) => Err(quota_exceeded(group, tenant)),
            }
        }
        Operation::CompareAndSwap { key: name, expected, value } => {
            swap(group, tenant, op(name, set(value)), expected.as_ref()).await.map(Response::Flag)
        }
    }
}

/// All values, including every write that was acknowledged before the call.
pub async fn latest(group: &Group) -> Result<Snapshot, Error> {
    let Some(values) = group.existing().await? else { return Ok(Snapshot::default()) };
    values.read_index().await.map_err(unavailable)?;
    Ok(values.snapshot())
}

fn get(view: &Snapshot, keys: impl Iterator<Item = Key>) -> Result<Response, Error> {
    let values: Vec<_> = keys.map(|key| view.get(&key).map(|entry| entry.value())).collect();
    if values.iter().flatten().map(Bytes::len).sum::<usize>() > MAX_BATCH_BYTES {
        return Err(Error::Invalid(format!(
            "the values exceed the limit of {MAX_BATCH_BYTES} bytes; get fewer keys at once"
        )));
    }
    Ok(Response::Values(values))
}

fn list(view: &Snapshot, tenant: &Tenant, store: &str, cursor: Option<&str>) -> KeyPage {
    let start = tenant.key(store, cursor.unwrap_or_default());
    // The range excludes its start, which on the first page is the empty key.
    let empty_key = view.get(&start).filter(|_| cursor.is_none());
    let entries = empty_key.into_iter().chain(view.range(&tenant.scope(), Some(&start)));
    let mut entries = entries.take_while(|entry| store_and_key(&entry.key).0 == store);
    let page = entries.by_ref().take(MAX_BATCH_KEYS);
    let keys: Vec<_> = page.map(|entry| store_and_key(&entry.key).1.to_owned()).collect();
    KeyPage { cursor: entries.next().and(keys.last()).cloned(), keys }
}

/// Compares here, and proposes `write` for the revision that matched. So the log never has the expected value.
async fn swap(group: &Group, tenant: &Tenant, write: Op, expected: Option<&Bytes>) -> Result<bool, Error> {
    let matches = |entry: Option<&Entry>| entry.map(Entry::value).as_ref() == expected;
    let unchanged =
        |entry: Option<&Entry>| entry.map_or(Precondition::Absent, |entry| Precondition::At(entry.revision));
    let mut current = group.started().await?.snapshot().get(&write.key);
    if !matches(current.as_deref()) {
        current = latest(group).await?.get(&write.key);
    }
    for _ in 0..SWAP_ATTEMPTS {
        if !matches(current.as_deref()) {
            return Ok(false);
        }
        let precondition = unchanged(current.as_deref());
        current = match transact(group, vec![Op { precondition, ..write.clone() }]).await? {
            Transacted::Applied(_) => return Ok(true),
            Transacted::Rejected(found) if unchanged(found.as_deref()) == precondition => {
                return Err(quota_exceeded(group, tenant));
            }
            Transacted::Rejected(found) => found,
        };
    }
    Err(Error::Unavailable("too many clients write this key at once".into()))
}

async fn transact(group: &Group, ops: Vec<Op>) -> Result<Transacted, Error> {
    if ops.is_empty() {
        return Ok(Transacted::Applied(None));
    }
    match group.started().await?.transact(ops).await {
        Ok(mut entries) => Ok(Transacted::Applied(entries.pop().flatten())),
        Err(StoreError::Precondition { current, .. }) => Ok(Transacted::Rejected(current)),
        Err(StoreError::OutcomeUnknown | StoreError::Internal(_)) => Err(Error::OutcomeUnknown),
        Err(error) => Err(unavailable(error)),
    }
}

/// Names the limit that has less space left.
fn quota_exceeded(group: &Group, tenant: &Tenant) -> Error {
    let view = group.store.get().map(|values| values.snapshot()).unwrap_or_default();
    let Quota { namespace_bytes, total_bytes } = tenant.quota;
    let left_in_namespace = namespace_bytes.saturating_sub(view.value_bytes_in(&tenant.uid));
    Error::QuotaExceeded(if left_in_namespace <= total_bytes.saturating_sub(view.value_bytes()) {
        format!(
            "the write exceeds the namespace's key-value quota of {namespace_bytes} bytes; delete keys, or raise \
             {KEY_VALUE_BYTES} in a ResourceQuota"
        )
    } else {
        format!(
            "the write exceeds the cluster's key-value limit of {total_bytes} bytes; delete keys, or raise \
             --max-key-value-size"
        )
    })
}
