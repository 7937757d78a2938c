//! Fails a command that takes a host name from an application or changes its logins, until all gateways have confirmed that.
//!
//! A gateway that is cut off from the cluster keeps its routes, and may still reach the application's pods. The Application
//! records what is unconfirmed, so that a repeated command, which changes nothing, fails too.

use std::collections::BTreeSet;

use anyhow::bail;
use naru_application::{Application, ApplicationSpec, Exposure, names::WITHDRAWN};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::Instant;

use super::{api::ApplicationApi, cut_off::SILENCE_TIMEOUT, rollout::poll_delay};
use crate::{gateway, output};

/// Stands for the host name that the cluster gives to an application without one.
const DEFAULT_HOST: &str = "";

/// The value of the annotation [`WITHDRAWN`].
#[derive(Debug, Default, Serialize, Deserialize)]
struct Withdrawal {
    hosts: BTreeSet<String>,
    /// The nodes that have not confirmed it. `None` until a command has queried them.
    nodes: Option<BTreeSet<String>>,
}

impl Withdrawal {
    fn of(application: &Application) -> Option<Self> {
        let text = application.metadata.annotations.as_ref()?.get(WITHDRAWN)?;
        Some(serde_json::from_str(text).unwrap_or_default())
    }
}

/// Records the host names that `wanted` loses, and forgets those that it has again.
pub fn record(before: &ApplicationSpec, wanted: &mut Application) {
    let (earlier, kept) = (Withdrawal::of(wanted), hosts(&wanted.spec));
    let lost = &hosts(before) - &kept;
    if earlier.is_none() && lost.is_empty() {
        return;
    }
    let Withdrawal { hosts, nodes } = earlier.unwrap_or_default();
    let withdrawal =
        Withdrawal { hosts: &(&hosts - &kept) | &lost, nodes: nodes.filter(|_| lost.is_empty()) };
    let annotations = wanted.metadata.annotations.get_or_insert_default();
    annotations.insert(WITHDRAWN.into(), json!(withdrawal).to_string());
}

/// Whether a gateway may have a route to the application.
pub fn may_be_routed(application: &Application) -> bool {
    !hosts(&application.spec).is_empty() || Withdrawal::of(application).is_some()
}

/// Fails if a gateway may still have a host name that is recorded as lost. Otherwise, removes the record.
pub async fn confirm(api: &ApplicationApi, written: &Application) -> anyhow::Result<()> {
    let Some(Withdrawal { hosts, nodes }) = Withdrawal::of(written) else { return Ok(()) };
    let silent = if hosts.is_empty() { BTreeSet::new() } else { silent_nodes(api, nodes.as_ref()).await? };
    let rest =
        (!silent.is_empty()).then(|| json!(Withdrawal { hosts, nodes: Some(silent.clone()) }).to_string());
    // The generation tells whether another command has recorded more meanwhile.
    if let Some(live) =
        api.stored().await?.filter(|live| live.metadata.generation == written.metadata.generation)
    {
        api.patch(&live, json!({ "metadata": { "annotations": { WITHDRAWN: rest } } })).await?;
    }
    refuse(api, &silent)
}

/// Fails if a node may still have the route or the pods of a deleted application.
pub async fn confirm_deletion(api: &ApplicationApi) -> anyhow::Result<()> {
    refuse(api, &silent_nodes(api, None).await?)
}

/// A host with other logins counts as another one.
fn hosts(spec: &ApplicationSpec) -> BTreeSet<String> {
    let logins = if spec.logins.is_empty() { String::new() } else { format!(" {}", json!(spec.logins)) };
    match (spec.expose.unwrap_or_default(), &spec.hosts[..]) {
        (Exposure::Public, []) => [format!("{DEFAULT_HOST}{logins}")].into(),
        (Exposure::Public, hosts) => hosts.iter().map(|host| format!("{host}{logins}")).collect(),
        _ => BTreeSet::new(),
    }
}

/// The nodes, of all or of `among`, that never confirm the state of the route within [`SILENCE_TIMEOUT`].
async fn silent_nodes(
    api: &ApplicationApi,
    among: Option<&BTreeSet<String>>,
) -> anyhow::Result<BTreeSet<String>> {
    let (name, started, mut among) = (&api.application, Instant::now(), among.cloned());
    loop {
        let mut silent = gateway::unconfirmed_nodes(&api.client, &name.namespace, &name.name).await?;
        silent.retain(|node| among.as_ref().is_none_or(|among| among.contains(node)));
        if silent.is_empty() || started.elapsed() > SILENCE_TIMEOUT {
            return Ok(silent);
        }
        among = Some(silent);
        poll_delay(started).await;
    }
}

fn refuse(api: &ApplicationApi, silent: &BTreeSet<String>) -> anyhow::Result<()> {
    let Some(first) = silent.first() else { return Ok(()) };
    let nodes = silent.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    bail!(
        "the change is in effect on the other hosts, but there is no confirmation from {}, whose gateway may still lead to {} \
         as before: reconnect that host, or turn it off and remove it with `naru host rm {}`; then repeat the command",
        output::printable(&nodes, &[]),
        api.application.name,
        output::printable(first, &[])
    )
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value};

    use super::*;

    /// The host names that are unconfirmed after a series of specs.
    fn withdrawn(specs: &[&Value]) -> Vec<String> {
        let mut specs = specs.iter().map(|spec| from_value::<ApplicationSpec>((*spec).clone()).unwrap());
        let mut application = Application::new("shop", "web", specs.next().unwrap());
        for spec in specs {
            let before = std::mem::replace(&mut application.spec, spec);
            record(&before, &mut application);
        }
        Withdrawal::of(&application).unwrap_or_default().hosts.into_iter().collect()
    }

    #[test]
    fn only_a_lost_host_name_is_a_withdrawal_and_stays_one() {
        let default = json!({ "image": "web" });
        let private = json!({ "image": "web", "expose": "Private" });
        let one = json!({ "image": "web", "hosts": ["a.org"] });
        let two = json!({ "image": "web", "hosts": ["a.org", "b.org"] });
        assert!(withdrawn(&[&private, &one, &two, &two]).is_empty());
        assert_eq!(withdrawn(&[&two, &one, &one]), ["b.org"]);
        assert_eq!(withdrawn(&[&default, &one, &private]), [DEFAULT_HOST, "a.org"]);
        assert!(withdrawn(&[&one, &private, &one]).is_empty());
        let guarded = json!({ "image": "web", "hosts": ["a.org"], "logins": [{ "passwords": "staff" }] });
        assert_eq!(withdrawn(&[&one, &guarded, &guarded]), ["a.org"]);
    }
}
