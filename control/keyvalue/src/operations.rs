//! Turns the operations on one store into reads and transactions.

use std::sync::Arc;

use bytes::Bytes;
use naru_apimachinery::quota::KEY_VALUE_BYTES;
use naru_clock::Clock;
use naru_keyvalue_client::{
    self as protocol, Error, KeyPage, MAX_BATCH_BYTES, MAX_BATCH_KEYS, Operation, Request, Response,
};
use naru_store::{
    Change, Entry, Key, Op, Precondition, Quota, Snapshot, StoreError, ValueAttributes, ValueWrite,
    incremented,
};

use crate::{
    error::unavailable,
    expiry::{has_really_passed, is_live},
    group::Group,
    listing,
    tenant::Tenant,
};

/// How often a conditional write is proposed while other writers keep rewriting its key.
const ATTEMPTS: usize = 16;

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
        Operation::GetEntry(name) => {
            let entry = live(&latest(group).await?, &key(name));
            Ok(Response::Entry(entry.map(|entry| protocol::Entry {
                value: entry.value(),
                attributes: listing::attributes(&entry),
            })))
        }
        Operation::Exists(name) => Ok(Response::Flag(live(&latest(group).await?, &key(name)).is_some())),
        Operation::List(cursor) => {
            let view = latest(group).await?;
            let page = listing::page(&view, tenant, &request.store, "", cursor.as_deref(), MAX_BATCH_KEYS);
            let keys = page.keys.into_iter().map(|(name, _)| name).collect();
            Ok(Response::Keys(KeyPage { keys, cursor: page.cursor }))
        }
        Operation::ListEntries { prefix, cursor, limit } => {
            let (view, limit) = (latest(group).await?, *limit as usize);
            Ok(Response::Listing(listing::page(
                &view,
                tenant,
                &request.store,
                prefix,
                cursor.as_deref(),
                limit,
            )))
        }
        // Boxed, so that the future of a plain operation stays small.
        Operation::SetEntry { key: name, entry } => {
            Box::pin(set_entries(group, tenant, vec![(key(name), entry)])).await.map(|()| Response::Done)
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
                    sum(counter.as_deref(), 0).map(Response::Counter).ok_or(Error::OutcomeUnknown)
                }
                Transacted::Rejected(Some(found)) if found.attributes() != ValueAttributes::default() => {
                    Box::pin(increment_with_attributes(group, tenant, found, *delta))
                        .await
                        .map(Response::Counter)
                }
                Transacted::Rejected(found) if sum(found.as_deref(), *delta).is_none() => {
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

fn live(view: &Snapshot, key: &Key) -> Option<Arc<Entry>> {
    view.get(key).filter(|entry| is_live(entry))
}

fn get(view: &Snapshot, keys: impl Iterator<Item = Key>) -> Result<Response, Error> {
    let values: Vec<_> = keys.map(|key| live(view, &key).map(|entry| entry.value())).collect();
    if values.iter().flatten().map(Bytes::len).sum::<usize>() > MAX_BATCH_BYTES {
        return Err(Error::Invalid(format!(
            "the values exceed the limit of {MAX_BATCH_BYTES} bytes; get fewer keys at once"
        )));
    }
    Ok(Response::Values(values))
}

pub async fn set_entries(
    group: &Group,
    tenant: &Tenant,
    entries: Vec<(Key, &protocol::Entry)>,
) -> Result<(), Error> {
    let mut clock = None;
    if entries.iter().any(|(_, entry)| entry.attributes.expires_at.is_some()) {
        let observed = group.kind.corrections.observe(group.started().await?, &Clock::system()).await;
        // Without a leader, the write reports the error.
        clock = Some(observed.unwrap_or_else(|_| Clock::system().history()));
    }
    let op = |(key, entry): (Key, &protocol::Entry)| {
        let protocol::Attributes { expires_at, metadata } = &entry.attributes;
        let attributes = ValueAttributes { expires_at: *expires_at, metadata: metadata.as_deref() };
        // Keys are deleted in the order of their expiry, so no namespace may put its own in front of all others.
        let change =
            if expires_at.zip(clock.as_ref()).is_some_and(|(time, clock)| has_really_passed(time, clock)) {
                Change::Delete
            } else {
                Change::Value(ValueWrite::set_with(&entry.value, attributes, tenant.quota))
            };
        Op { key, precondition: Precondition::Any, change }
    };
    let ops = entries.into_iter().map(op).collect();
    match transact(group, ops).await? {
        Transacted::Applied(_) => Ok(()),
        Transacted::Rejected(_) => Err(quota_exceeded(group, tenant)),
    }
}

fn sum(counter: Option<&Entry>, delta: i64) -> Option<i64> {
    incremented(counter.map(Entry::value).as_deref(), delta)
}

/// Adds here, because the state machine cannot tell whether the counter has expired. `found` is a recent entry of it.
async fn increment_with_attributes(
    group: &Group,
    tenant: &Tenant,
    found: Arc<Entry>,
    delta: i64,
) -> Result<i64, Error> {
    let _turn = group.kind.counters.lock(&found.key).await;
    let mut current = latest(group).await?.get(&found.key);
    for _ in 0..ATTEMPTS {
        let counter = current.as_deref().filter(|entry| is_live(entry));
        let value = sum(counter, delta).ok_or(Error::NotACounter)?;
        let attributes = counter.map(Entry::attributes).unwrap_or_default();
        let change =
            Change::Value(ValueWrite::set_with(value.to_string().as_bytes(), attributes, tenant.quota));
        let precondition = unchanged(current.as_deref());
        current = match transact(group, vec![Op { key: found.key.clone(), precondition, change }]).await? {
            Transacted::Applied(_) => return Ok(value),
            Transacted::Rejected(other) if unchanged(other.as_deref()) == precondition => {
                return Err(quota_exceeded(group, tenant));
            }
            Transacted::Rejected(other) => other,
        };
    }
    Err(contended())
}

/// Compares here, and proposes `write` for the revision that matched. So the log never has the expected value.
async fn swap(group: &Group, tenant: &Tenant, write: Op, expected: Option<&Bytes>) -> Result<bool, Error> {
    let matches =
        |entry: Option<&Entry>| entry.filter(|entry| is_live(entry)).map(Entry::value).as_ref() == expected;
    let mut current = group.started().await?.snapshot().get(&write.key);
    if !matches(current.as_deref()) {
        current = latest(group).await?.get(&write.key);
    }
    for _ in 0..ATTEMPTS {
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
    Err(contended())
}

fn unchanged(entry: Option<&Entry>) -> Precondition {
    entry.map_or(Precondition::Absent, |entry| Precondition::At(entry.revision))
}

fn contended() -> Error {
    Error::Unavailable("too many clients write this key at once".into())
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
