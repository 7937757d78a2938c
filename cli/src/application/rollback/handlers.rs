//! Gives an application the queues and schedules of the version to which it returns, and finds the queues that it would miss.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail};
use kube::api::ListParams;
use naru_application::{
    Application, ApplicationSpec, Handlers,
    queue::{Queue, queue_object_name},
};

use super::Rollback;
use crate::{application::api::ApplicationApi, queue::owners, retry::retry};

/// The queues, such as `orders.mail`, that the namespace's applications send to.
pub async fn sent_to(api: &ApplicationApi) -> anyhow::Result<BTreeSet<String>> {
    let (applications, all) = (api.namespaced::<Application>(), ListParams::default());
    let listed = retry(|| applications.list(&all)).await.context("cannot list the Applications")?;
    let targets = |application: &Application| {
        let versions = application.serving().into_iter().chain([&application.spec.version]);
        versions.flat_map(|version| version.send_to.values().cloned()).collect::<Vec<_>>()
    };
    Ok(listed.iter().flat_map(targets).collect())
}

/// Returns the notes for the user, and the newer queues. Those stay in the spec until [`drop_unused`].
pub fn restore(
    name: &str,
    spec: &mut ApplicationSpec,
    earlier: &Handlers,
) -> (Vec<String>, BTreeSet<String>) {
    let newer =
        spec.queues.iter().filter(|queue| earlier.queues.iter().all(|other| other.name != queue.name));
    let names = newer.clone().map(|queue| queue.name.clone()).collect();
    let queues = earlier.queues.iter().chain(newer).cloned().collect();
    let restored = earlier.queues.iter().filter(|queue| !spec.queues.contains(queue));
    let mut notes: Vec<_> =
        restored.map(|queue| format!("{name} gets its earlier queue {} back", queue.name)).collect();
    if spec.schedules != earlier.schedules {
        notes.push(format!("{name} gets its earlier schedules back"));
    }
    (spec.queues, spec.schedules) = (queues, earlier.schedules.clone());
    (notes, names)
}

/// Removes each of the `newer` queues that is not among `sent_to`, from that set and from the spec. Returns the notes.
pub fn drop_unused(
    name: &str,
    spec: &mut ApplicationSpec,
    newer: &mut BTreeSet<String>,
    sent_to: &BTreeSet<String>,
) -> Vec<String> {
    let unused: Vec<_> =
        newer.extract_if(.., |queue| !sent_to.contains(&queue_object_name(name, queue))).collect();
    spec.queues.retain(|queue| !unused.contains(&queue.name));
    let note = |queue| format!("{name} loses the newer queue {queue}, whose messages wait until it is back");
    unused.iter().map(note).collect()
}

/// Fails if a version would send to a queue that neither exists, nor comes back with one of the `rollbacks`.
pub async fn check_targets(rollbacks: &[Rollback]) -> anyhow::Result<()> {
    let Some(first) = rollbacks.iter().find(|rollback| !rollback.new_targets.is_empty()) else {
        return Ok(());
    };
    let queues = first.api.namespaced::<Queue>();
    let mut known = retry(|| owners::deployed(&queues)).await.context("cannot list the Queues")?;
    for Rollback { api, wanted, .. } in rollbacks {
        // A newer queue counts, since it stays if a version sends to it.
        let name = |queue: &str| queue_object_name(&api.application.name, queue);
        known.retain(|queue| !queue.starts_with(&name("")));
        known.extend(wanted.spec.queues.iter().map(|queue| name(&queue.name)));
    }
    for Rollback { api, new_targets, .. } in rollbacks {
        if let Some(missing) = new_targets.difference(&known).next() {
            bail!(
                "cannot roll {} back: that version sends to the queue {missing}, which no longer exists; roll its owner back \
                 first, or check the earlier commit out and deploy it",
                api.application.name
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn the_earlier_handlers_replace_all_but_the_queues_that_others_send_to() {
        let [same, old, moved, used] = ["same", "old", "moved", "used"].map(|name| json!({ "name": name }));
        let schedule = |name| json!([{ "name": name, "cron": "0 3 * * *" }]);
        let earlier = json!({ "queues": [same, old, moved], "schedules": schedule("bill") });
        let queues = json!([same, { "name": "new" }, used, { "name": "moved", "path": "/new" }]);
        let spec = json!({ "queues": queues, "schedules": schedule("billing") });
        let (earlier, mut spec) = (from_value(earlier).unwrap(), from_value(spec).unwrap());
        let (notes, mut newer) = restore("shop", &mut spec, &earlier);
        let dropped =
            drop_unused("shop", &mut spec, &mut newer, &["shop.used".into(), "other.new".into()].into());
        assert_eq!(json!(spec.queues), json!([same, old, moved, used]));
        assert_eq!(json!(spec.schedules), schedule("bill"));
        assert_eq!((notes.len(), dropped.len()), (3, 1));

        assert_eq!(drop_unused("shop", &mut spec, &mut newer, &BTreeSet::new()).len(), 1);
        assert_eq!(json!(spec.queues), json!([same, old, moved]));
    }
}
