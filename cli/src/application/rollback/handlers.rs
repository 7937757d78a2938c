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

/// Returns the notes for the user. A newer queue stays if it is among `sent_to`, since its senders would fail.
pub fn restore(
    name: &str,
    spec: &mut ApplicationSpec,
    earlier: &Handlers,
    sent_to: &BTreeSet<String>,
) -> Vec<String> {
    let mut notes = Vec::new();
    let mut queues = earlier.queues.clone();
    for queue in &spec.queues {
        if earlier.queues.iter().any(|other| other.name == queue.name) {
            continue;
        }
        if sent_to.contains(&queue_object_name(name, &queue.name)) {
            notes.push(format!(
                "{name} keeps the newer queue {}, because another application sends to it",
                queue.name
            ));
            queues.push(queue.clone());
        } else {
            notes.push(format!(
                "{name} loses the newer queue {}, whose messages wait until it is back",
                queue.name
            ));
        }
    }
    let restored = earlier.queues.iter().filter(|queue| !spec.queues.contains(queue));
    notes.extend(restored.map(|queue| format!("{name} gets its earlier queue {} back", queue.name)));
    if spec.schedules != earlier.schedules {
        notes.push(format!("{name} gets its earlier schedules back"));
    }
    (spec.queues, spec.schedules) = (queues, earlier.schedules.clone());
    notes
}

/// Fails if a version would send to a queue that neither exists, nor comes back with one of the `rollbacks`.
pub async fn check_targets(rollbacks: &[Rollback]) -> anyhow::Result<()> {
    let Some(first) = rollbacks.iter().find(|rollback| !rollback.new_targets.is_empty()) else {
        return Ok(());
    };
    let queues = first.api.namespaced::<Queue>();
    let mut known = retry(|| owners::deployed(&queues)).await.context("cannot list the Queues")?;
    for Rollback { api, wanted, .. } in rollbacks {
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
        let notes = restore("shop", &mut spec, &earlier, &["shop.used".into(), "other.new".into()].into());
        assert_eq!(json!(spec.queues), json!([same, old, moved, used]));
        assert_eq!(json!(spec.schedules), schedule("bill"));
        assert_eq!(notes.len(), 5);

        assert_eq!(restore("shop", &mut spec, &earlier, &BTreeSet::new()).len(), 1);
        assert_eq!(json!(spec.queues), json!([same, old, moved]));
    }
}
