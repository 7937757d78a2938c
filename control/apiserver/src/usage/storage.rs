//! Records the sizes of a tenant's storage when they change. Between two changes, they hold without a write.

use k8s_openapi::api::core::v1::ResourceQuota;
use naru_apimachinery::quota::{self, DATA_BYTES, KEY_VALUE_BYTES, QUOTAS};
use naru_model::usage::Hour;
use naru_store::{Meta, Op, Scope, Snapshot};

use super::records::{self, Amounts, LedgerError, STORAGE, StorageOfDay};

/// The write that records the present sizes of a tenant's `namespace`. `None` if they have not changed.
pub fn sample(view: &Snapshot, namespace: &Meta, now: Hour) -> Result<Option<Op>, LedgerError> {
    let sizes = measure(view, &namespace.name);
    let mut latest = None;
    // After the clock was set back, the newest record may have only later hours.
    for entry in records::days(view, STORAGE, &namespace.uid, now).iter().rev() {
        let day: StorageOfDay = records::decode(entry)?;
        latest = day.into_iter().rfind(|(hour, _)| *hour <= now);
        if latest.is_some() {
            break;
        }
    }
    let (hour, (largest, last)) = latest.unwrap_or((now, Default::default()));
    if sizes == last {
        return Ok(None);
    }
    let key = records::day_key(STORAGE, &namespace.uid, now.day());
    let mut day: StorageOfDay = records::read(view, &key)?.unwrap_or_default();
    day.insert(now, (max(if hour == now { largest } else { last }, sizes), sizes));
    Ok(Some(records::put(view, key, &day)))
}

/// The sizes that the namespace's quotas show as used. Tenants cannot write quotas.
fn measure(view: &Snapshot, namespace: &str) -> Amounts {
    let quotas = view.list::<ResourceQuota>(&Scope::namespace(QUOTAS, namespace));
    let sizes = quotas.iter().map(|limits| {
        let used = quota::used(limits);
        [DATA_BYTES, KEY_VALUE_BYTES, "requests.storage"]
            .map(|name| used.get(name).map_or(0, |bytes| bytes.value().max(0).unsigned_abs()))
    });
    sizes.fold(Amounts::default(), max)
}

fn max(first: Amounts, second: Amounts) -> Amounts {
    std::array::from_fn(|index| first[index].max(second[index]))
}
