//! The results of `naru status` and `naru history`, by the same functions (`naru-health`), for the console.
//!
//! | `GET` below `/naru/v1` | response |
//! | --- | --- |
//! | `status`, `namespaces/NAMESPACE/status` | the rows of `naru status` |
//! | `namespaces/NAMESPACE/history/NAME` | the rows of `naru history` |
//! | `status/snapshots` | the newest scheduled snapshot in each place, the newest first |
//!
//! These paths have no rights of their own. Each needs the rights that its command uses, so it reveals nothing more.

use std::time::Duration;

use http::Response;
use jiff::Timestamp;
use naru_access::auth::Attributes;
use naru_application::Application;
use naru_health::{ListedTrack, NewestSnapshot, stored, versions};
use naru_model::{
    ApiError,
    telemetry::{self, LIST_SECONDS},
};
use naru_store::{Key, Store};
use serde::Serialize;
use serde_json::json;

use super::{body::Body, exchange::Exchange, form, responses::unaudited};
use crate::{statuses::StatusInputs, telemetry::NodeTelemetry};

/// After this time without word from a leader, the list has this member's last known state.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// The groups and resources from which a state is derived, besides the Applications.
const INPUTS: [(&str, &str); 6] = [
    ("naru.dev", "queues"),
    ("apps", "deployments"),
    ("", "pods"),
    ("", "persistentvolumeclaims"),
    ("", "configmaps"),
    (telemetry::GROUP, "workloads"),
];

/// Finds the newest snapshots in the records that the members have published.
pub type SnapshotFinder = fn(&Store) -> Vec<NewestSnapshot>;

pub enum StatusPath<'a> {
    /// The namespace is empty for all.
    Applications {
        namespace: &'a str,
    },
    History {
        namespace: &'a str,
        name: &'a str,
    },
    Snapshots,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct StatusList {
    items: Vec<ListedTrack>,
    has_leader: bool,
}

impl<'a> StatusPath<'a> {
    /// `path` follows `/naru/v1/`.
    pub fn parse(path: &'a str) -> Option<Self> {
        match path.split('/').collect::<Vec<_>>()[..] {
            ["status"] => Some(Self::Applications { namespace: "" }),
            ["status", "snapshots"] => Some(Self::Snapshots),
            ["namespaces", "", ..] => None,
            ["namespaces", namespace, "status"] => Some(Self::Applications { namespace }),
            ["namespaces", namespace, "history", name] => Some(Self::History { namespace, name }),
            _ => None,
        }
    }

    fn attributes(&self) -> Attributes<'a> {
        match *self {
            Self::Applications { namespace } => listing(("naru.dev", "applications"), namespace),
            Self::History { namespace, name } => {
                Attributes { verb: "get", name, ..listing(("naru.dev", "applications"), namespace) }
            }
            Self::Snapshots => listing(("", "configmaps"), "kube-system"),
        }
    }
}

/// Handles a request that is not authorized yet.
pub async fn handle(mut exchange: Exchange<'_>, path: StatusPath<'_>) -> Result<Response<Body>, ApiError> {
    exchange.get_only()?;
    let user = exchange.user.clone();
    exchange.enter(&user, &path.attributes(), 1).await?;
    let store = exchange.state.registry.store();
    match path {
        StatusPath::Applications { namespace } => applications(&exchange, namespace).await,
        StatusPath::History { namespace, name } => {
            let entry = store.snapshot().get(&Key::new("applications.naru.dev", namespace, name));
            let application = entry.and_then(|entry| stored::decode::<Application>(&entry));
            let not_found =
                || ApiError::NotFound { resource: "applications.naru.dev".into(), name: name.into() };
            Ok(respond(&json!({ "items": versions::summaries(&application.ok_or_else(not_found)?) })))
        }
        StatusPath::Snapshots => {
            let find = exchange.state.snapshot_finder.ok_or(ApiError::NoSuchPath)?;
            Ok(respond(&json!({ "items": find(store) })))
        }
    }
}

async fn applications(exchange: &Exchange<'_>, namespace: &str) -> Result<Response<Body>, ApiError> {
    for input in INPUTS {
        exchange.authorize_also(&listing(input, namespace)).await?;
    }
    // Events only add warnings, so the command does without them, too.
    let may_read_events = exchange.authorize_also(&listing(("", "events"), namespace)).await.is_ok();
    let (state, namespace) = (exchange.state, Some(namespace).filter(|name| !name.is_empty()));
    let store = state.registry.store();
    let telemetry = NodeTelemetry { store, nodes: &state.nodes, shutdown: &state.shutdown };
    let (read, (workloads, unreachable_nodes)) = tokio::join!(
        tokio::time::timeout(LEADER_TIMEOUT, store.read_index()),
        telemetry.workloads(namespace, None, LIST_SECONDS)
    );
    let has_leader = matches!(read, Ok(Ok(_)));
    let inputs = StatusInputs {
        snapshot: store.snapshot(),
        namespace: namespace.map(str::to_owned),
        workloads,
        unreachable_nodes,
        may_read_events,
        now: Timestamp::now(),
    };
    let judge = move || respond(&StatusList { items: inputs.judge(), has_leader });
    tokio::task::spawn_blocking(judge).await.map_err(|error| ApiError::Internal(error.to_string()))
}

fn listing<'a>((group, resource): (&'a str, &'a str), namespace: &'a str) -> Attributes<'a> {
    Attributes { verb: "list", group, resource, namespace, ..Attributes::default() }
}

fn respond(body: &impl Serialize) -> Response<Body> {
    unaudited("application/json", form::to_bytes(body))
}
