//! API priority and fairness: decides which requests run now, which wait, and which are refused.
//!
//! The cluster's FlowSchemas and PriorityLevelConfigurations are compiled into a [`Plan`] whenever one
//! changes. A request finds its schema there and takes a seat of the schema's level, which costs a few hash
//! look-ups and one atomic exchange while seats are free. `queues` decides the order of waiting requests,
//! `seats` which level lends to which; both are pure.
//!
//! **How many seats.** A request holds a seat from the arrival of its last byte until its response is ready to be sent.
//! A read needs microseconds of CPU and never waits, so reads hardly use more seats than there are cores. A write waits
//! for its group commit to reach the disk, and groups get better the more writes wait together, so what seats bound is
//! the memory of bodies and objects. The server therefore has as many seats as kube-apiserver by default, 400 + 200,
//! which also keeps the numbers that people know. LISTs do cost CPU: they take more seats the larger they are, and let
//! other requests run before they begin.
//!
//! A slow upload holds no seat. Kubernetes reads bodies within the handler, where a slow client only uses up its own
//! deadline; here it would block a seat for up to a minute. Requests that are forwarded to another API server are
//! seated like others, as in Kubernetes.
//!
//! The control plane's own controllers take no seats. In Kubernetes they are HTTP clients with levels of
//! their own (`workload-high`, `leader-election`), so that nobody can crowd them out. Here they are a few
//! tasks of this process that each work on one thing at a time. Seats would not bound anything, and would let
//! a flood of requests stop the garbage collector that cleans up after it.
//!
//! Specification: <https://kubernetes.io/docs/concepts/cluster-administration/flow-control/>

mod classify;
mod counts;
mod dump; // Tables for debugging.
mod follow;
mod level;
mod queues;
mod seats;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use http::HeaderValue;
use k8s_openapi::api::flowcontrol::v1::{
    FlowSchema, LimitedPriorityLevelConfiguration, PriorityLevelConfiguration,
};
use k8s_openapi::jiff::Timestamp;
use naru_access::auth::{Attributes, User};
use naru_model::Object;
use naru_model::flow_control::{self, CATCH_ALL};
use naru_store::{Scope, Snapshot};
use tokio::sync::Notify;

use classify::Classifier;
use level::{Policy, WaitingRequest};
use queues::Settings;
use seats::{Seats, Share};

pub use classify::Schema;
pub use counts::Counts;
pub use level::{Level, Load, Permit, SeatError};

const SCHEMAS: &str = "flowschemas.flowcontrol.apiserver.k8s.io";
const LEVELS: &str = "prioritylevelconfigurations.flowcontrol.apiserver.k8s.io";

/// The server's total concurrency limit, in seats: the sum of Kubernetes' defaults for reads and writes.
pub const DEFAULT_SEATS: u32 = 600;
/// Longest wait for a seat: a quarter of the request timeout, as in Kubernetes.
const TIMEOUT: Duration = Duration::from_secs(15);
/// A LIST takes one seat per this many objects, and at most [`MAX_WIDTH`].
const OBJECTS_PER_SEAT: usize = 100;
const MAX_WIDTH: u32 = 10;

/// API Priority and Fairness: assigns seats (units of concurrency) to requests under the current configuration.
pub struct Fairness {
    total: u32,
    plan: ArcSwap<Plan>,
    /// Notified when a request finds its level full, so that other levels lend seats.
    level_full: Arc<Notify>,
}

/// The FlowSchemas and PriorityLevelConfigurations of one revision, compiled.
#[derive(Default)]
struct Plan {
    classifier: Classifier,
    levels: BTreeMap<String, ConfiguredLevel>,
    /// The schema of requests that match none. Unused while the mandatory schemas exist, since `catch-all`
    /// matches everything.
    fallback: Option<Arc<Schema>>,
}

#[derive(Clone)]
struct ConfiguredLevel {
    level: Arc<Level>,
    seats: Seats,
    is_exempt: bool,
}

/// The state of a level, for `/metrics`.
pub struct LevelLoad {
    pub name: String,
    /// Number of seats of the level while none are lent.
    pub nominal_seats: u32,
    pub now: Load,
    /// Counters by FlowSchema.
    pub counts: BTreeMap<String, Arc<Counts>>,
}

impl Fairness {
    /// Divides `total` seats among the levels that `view` holds.
    pub fn new(total: u32, view: &Snapshot) -> Self {
        let fairness = Self { total, plan: ArcSwap::default(), level_full: Arc::new(Notify::new()) };
        fairness.refresh(view);
        fairness
    }

    /// The schema that a request belongs to.
    pub fn classify(&self, user: &User, attributes: &Attributes<'_>) -> Arc<Schema> {
        let plan = self.plan.load();
        let found = plan.classifier.find(user, attributes).or(plan.fallback.as_ref());
        found.expect("a plan has a fallback").clone()
    }

    /// Acquires `width` seats for a request of `schema`, waiting if necessary. `path` is the request's URL path.
    pub async fn seat(
        &self,
        schema: &Schema,
        width: u32,
        user: &User,
        attributes: &Attributes<'_>,
        path: &str,
    ) -> Result<Permit, SeatError> {
        let outcome = match schema.level.try_acquire(width) {
            Some(permit) => Ok(permit),
            None => {
                let request = WaitingRequest {
                    since: Timestamp::now(),
                    schema: schema.name.clone(),
                    distinguisher: schema.distinguisher(user, attributes).into(),
                    user: user.name.to_string(),
                    verb: attributes.verb.into(),
                    path: path.into(),
                    namespace: attributes.namespace.into(),
                    name: attributes.name.into(),
                    resource: attributes.resource.into(),
                    subresource: attributes.subresource.into(),
                };
                schema.level.acquire(width, schema.flow(user, attributes), TIMEOUT, request).await
            }
        };
        schema.counts.record(&outcome);
        outcome
    }

    /// The state of every level.
    pub fn loads(&self) -> Vec<LevelLoad> {
        let load = |configured: &ConfiguredLevel| LevelLoad {
            name: configured.level.name.clone(),
            nominal_seats: configured.seats.nominal,
            now: configured.level.load(),
            counts: configured.level.counts(),
        };
        self.plan.load().levels.values().map(load).collect()
    }

    /// Recompiles the plan from `view`. Levels that still exist keep their queues.
    fn refresh(&self, view: &Snapshot) {
        let before = self.plan.load();
        let plan = Plan::compile(self.total, view, &before, &self.level_full);
        self.plan.store(Arc::new(plan));
    }

    /// Lends seats from recently underused levels to busy ones. Returns whether any level was short of seats, in which
    /// case another round should follow soon.
    fn lend(&self) -> bool {
        let plan = self.plan.load();
        let limited: Vec<&ConfiguredLevel> = plan.levels.values().filter(|level| !level.is_exempt).collect();
        let wanted: Vec<_> =
            limited.iter().map(|configured| (configured.seats, configured.level.take_peak())).collect();
        for (configured, limit) in limited.iter().zip(seats::lend(&wanted)) {
            configured.level.set_limit(limit);
        }
        wanted.iter().any(|(seats, demand)| *demand > seats.nominal)
    }
}

/// Number of seats that a LIST of `objects` objects takes.
pub fn width_of_list(objects: usize) -> u32 {
    (objects.div_ceil(OBJECTS_PER_SEAT) as u32).clamp(1, MAX_WIDTH)
}

impl Plan {
    fn compile(total: u32, view: &Snapshot, before: &Self, level_full: &Arc<Notify>) -> Self {
        // Mandatory objects that somebody deleted stay in force until they are created again.
        let mut levels: BTreeMap<String, PriorityLevelConfiguration> =
            flow_control::priority_levels().filter(is_mandatory).map(named).collect();
        levels.extend(
            view.list(&Scope::all(LEVELS))
                .iter()
                .map(|level| named(PriorityLevelConfiguration::clone(level))),
        );
        let mut schemas: BTreeMap<String, FlowSchema> =
            flow_control::flow_schemas().filter(is_mandatory).map(named).collect();
        schemas.extend(view.list(&Scope::all(SCHEMAS)).iter().map(|schema| named(FlowSchema::clone(schema))));

        let shares: Vec<Share> = levels.values().map(share).collect();
        let seats = seats::divide(total, &shares);
        let levels: BTreeMap<String, ConfiguredLevel> = levels
            .into_iter()
            .zip(seats)
            .map(|((name, object), seats)| {
                let policy = policy(&object);
                let (uid, is_exempt) = (uid(&object), policy == Policy::Exempt);
                let level = match before.levels.get(&name) {
                    Some(configured) if configured.level.uid == uid => configured.level.clone(),
                    _ => Arc::new(Level::new(&name, uid, policy, level_full.clone())),
                };
                level.configure(policy);
                if !is_exempt {
                    level.set_limit(seats.nominal);
                }
                (name, ConfiguredLevel { level, seats, is_exempt })
            })
            .collect();
        let in_force = schemas.values().filter_map(|schema| {
            // A schema whose level does not exist is not in force.
            let level = levels.get(&schema.spec.priority_level_configuration.name)?;
            Some((schema, uid(schema), level.level.clone()))
        });
        let classifier = Classifier::new(in_force);
        let fallback = levels.get(CATCH_ALL).zip(schemas.get(CATCH_ALL)).and_then(|(level, schema)| {
            Classifier::new(std::iter::once((schema, uid(schema), level.level.clone()))).into_first()
        });
        Self { classifier, levels, fallback }
    }
}

fn is_mandatory<T: Object>(object: &T) -> bool {
    flow_control::is_mandatory(object.name())
}

fn named<T: Object>(object: T) -> (String, T) {
    (object.name().to_owned(), object)
}

fn uid<T: Object>(object: &T) -> HeaderValue {
    let uid = object.metadata().uid.as_deref().unwrap_or_default();
    HeaderValue::from_str(uid).unwrap_or_else(|_| HeaderValue::from_static(""))
}

fn share(object: &PriorityLevelConfiguration) -> Share {
    let number = |value: Option<i32>, default: u32| value.map_or(default, |value| value.max(0) as u32);
    match (&object.spec.limited, &object.spec.exempt) {
        (Some(limited), _) => Share {
            shares: number(limited.nominal_concurrency_shares, 30),
            lendable_percent: number(limited.lendable_percent, 0).min(100),
            borrowing_percent: limited.borrowing_limit_percent.map(|percent| percent.max(0) as u32),
        },
        (None, Some(exempt)) => Share {
            shares: number(exempt.nominal_concurrency_shares, 0),
            lendable_percent: number(exempt.lendable_percent, 0).min(100),
            borrowing_percent: None,
        },
        (None, None) => Share::default(),
    }
}

fn policy(object: &PriorityLevelConfiguration) -> Policy {
    let Some(LimitedPriorityLevelConfiguration { limit_response, .. }) = &object.spec.limited else {
        return Policy::Exempt;
    };
    let positive = |value: Option<i32>, default: u32| value.map_or(default, |value| value.max(1) as u32);
    match &limit_response.queuing {
        Some(queuing) if limit_response.type_ == "Queue" => Policy::Queue(Settings {
            queues: positive(queuing.queues, 64),
            hand_size: positive(queuing.hand_size, 8),
            queue_length: positive(queuing.queue_length_limit, 50),
        }),
        _ => Policy::Reject,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    async fn cluster() -> crate::testing::TestClient {
        let client = crate::testing::client();
        for level in flow_control::priority_levels() {
            client.create(&level).await.expect("created");
        }
        for schema in flow_control::flow_schemas() {
            client.create(&schema).await.expect("created");
        }
        client
    }

    fn list_pods() -> Attributes<'static> {
        Attributes { verb: "list", resource: "pods", namespace: "shop", ..Attributes::default() }
    }

    #[tokio::test]
    async fn without_flow_control_objects_the_mandatory_levels_apply() {
        let fairness = Fairness::new(100, &Snapshot::default());
        let (root, jane) = (User::new("root", vec!["system:masters".into()]), User::new("jane", vec![]));
        assert_eq!(fairness.classify(&root, &list_pods()).level.name, "exempt");
        assert_eq!(fairness.classify(&jane, &list_pods()).level.name, "catch-all");
        let nobody = User { groups: Vec::new().into(), ..User::anonymous() };
        assert_eq!(fairness.classify(&nobody, &list_pods()).level.name, "catch-all");
    }

    #[tokio::test]
    async fn a_changed_priority_level_keeps_running_requests_and_a_deleted_one_disables_its_schemas() {
        let client = cluster().await;
        let fairness = Fairness::new(600, &client.store().snapshot());
        let jane = User::new("jane", vec![]);
        let schema = fairness.classify(&jane, &list_pods());
        assert_eq!((schema.name.as_str(), schema.level.load().limit), ("global-default", 49));
        let path = "/api/v1/namespaces/shop/pods";
        let permit = fairness.seat(&schema, 1, &jane, &list_pods(), path).await.expect("free");

        let patch =
            naru_model::Patch::Merge(json!({ "spec": { "limited": { "nominalConcurrencyShares": 245 } } }));
        let patched = client.patch::<PriorityLevelConfiguration>("", "global-default", "", patch).await;
        patched.expect("patched");
        fairness.refresh(&client.store().snapshot());
        let again = fairness.classify(&jane, &list_pods());
        assert!(Arc::ptr_eq(&again.level, &schema.level));
        assert_eq!((again.level.load().limit, again.level.load().seats_in_use), (313, 1));
        drop(permit);
        assert_eq!(again.level.load().seats_in_use, 0);

        client
            .delete::<PriorityLevelConfiguration>("", "global-default", Default::default())
            .await
            .expect("deleted");
        fairness.refresh(&client.store().snapshot());
        assert_eq!(fairness.classify(&jane, &list_pods()).name, "catch-all");
    }

    #[tokio::test]
    async fn seats_are_lent_while_their_level_is_idle() {
        let client = cluster().await;
        let fairness = Fairness::new(60, &client.store().snapshot());
        let jane = User::new("jane", vec![]);
        let schema = fairness.classify(&jane, &list_pods());
        let nominal = schema.level.load().limit;
        let mut held = Vec::new();
        while let Some(permit) = schema.level.try_acquire(1) {
            held.push(permit);
        }
        assert_eq!(held.len() as u32, nominal);
        let wait = schema.level.acquire(1, 0, TIMEOUT, WaitingRequest::default());
        tokio::pin!(wait);
        assert!(futures::poll!(&mut wait).is_pending());
        assert!(fairness.lend());
        assert!(schema.level.load().limit > nominal);
        held.push(wait.await.expect("a lent seat"));
        drop(held);
        fairness.lend();
        assert!(!fairness.lend());
        assert_eq!(schema.level.load().limit, nominal);
    }

    #[tokio::test]
    async fn waiting_requests_are_listed_in_the_debug_dump() {
        let client = cluster().await;
        let fairness = Fairness::new(60, &client.store().snapshot());
        let jane = User::new("jane", vec![]);
        let schema = fairness.classify(&jane, &list_pods());
        let held: Vec<Permit> = std::iter::from_fn(|| schema.level.try_acquire(1)).collect();
        let attributes = list_pods();
        let wait = fairness.seat(&schema, 3, &jane, &attributes, "/api/v1/namespaces/shop/pods");
        let mut wait = Box::pin(wait);
        assert!(futures::poll!(&mut wait).is_pending());

        let row = |name: &str, with_details| {
            let table = fairness.dump(name, with_details).expect("there is such a table");
            let rows = table.lines().filter(|line| line.starts_with("global-default, "));
            let cells = |row: &str| row.split(',').map(|cell| cell.trim().to_owned()).collect::<Vec<_>>();
            let rows: Vec<Vec<String>> = rows.map(cells).collect();
            // Of the queues, take the one with a waiting request.
            rows.iter().find(|row| name != "dump_queues" || row[2] != "0").expect("a row").clone()
        };
        let in_use = held.len().to_string();
        let level = row("dump_priority_levels", false);
        assert_eq!(level, ["global-default", "1", "false", "false", "1", &in_use, "0", "0", "0", "0"]);
        let queue = row("dump_queues", false);
        assert_eq!(queue[2..], ["1", "0", "0", "0.00000000ss", "3", "3", "0.00900000ss"]);
        let request = row("dump_requests", true);
        assert_eq!(request[..5], ["global-default", "global-default", &queue[1], "0", "jane"]);
        assert_eq!(request[6..10], ["3", "0", "0s", "0001-01-01T00:00:00Z"]);
        let path = "/api/v1/namespaces/shop/pods";
        assert_eq!(request[10..], ["jane", "list", path, "shop", "", "v1", "pods", ""]);
        assert_eq!(row("dump_requests", false).len(), 10);
        drop(wait);
        assert_eq!(row("dump_priority_levels", false)[9], "1");
        assert_eq!(fairness.dump("dump_everything", false), None);
    }

    #[test]
    fn the_seats_of_a_list_grow_with_its_length() {
        assert_eq!([0, 1, 100, 101, 950, 1_000_000].map(width_of_list), [1, 1, 1, 2, 10, 10]);
    }
}
