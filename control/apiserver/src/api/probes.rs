//! Health over HTTP: `/healthz`, `/livez` and `/readyz`, each with `?verbose`, `?exclude=` and single checks
//! such as `/livez/CHECK`.

use std::time::Duration;

use http::{Response, StatusCode};
use naru_model::ApiError;
use tokio::sync::Semaphore;

use super::{
    body::Body,
    health::{Check, Health, report, single},
    query::Query,
    responses::{PLAIN, text_response},
    state::ServerState,
};

const TIMEOUT: Duration = Duration::from_secs(2);

/// The health checks of post-start hooks, with Kubernetes' names. They always pass: a member only serves requests after
/// it has loaded the store and its CRDs, and created the default objects.
const BEFORE_SERVING: &[&str] = &[
    "poststarthook/generic-apiserver-start-informers",
    "poststarthook/crd-informer-synced",
    "poststarthook/start-system-namespaces-controller",
    "poststarthook/start-cluster-authentication-info-controller",
    "poststarthook/rbac/bootstrap-roles",
    "poststarthook/scheduling/bootstrap-system-priority-classes",
    "poststarthook/priority-and-fairness-config-producer",
    "poststarthook/bootstrap-controller",
    "poststarthook/start-kubernetes-service-cidr-controller",
];

/// Handles `/ENDPOINT` or `/ENDPOINT/CHECK`.
pub async fn handle(
    state: &ServerState,
    endpoint: &str,
    check: Option<&str>,
    query: &Query<'_>,
) -> Result<Response<Body>, ApiError> {
    let checks = checks(state, endpoint == "readyz").await;
    let excluded: Vec<&str> = query.all("exclude").collect();
    let health = match check {
        None => {
            let made = checks.iter().filter(|check| !excluded.contains(&check.name));
            for check in made {
                state.indicators.observe(endpoint, check);
                if let Some(failure) = &check.failure {
                    tracing::debug!(endpoint, check = check.name, %failure, "a health check failed");
                }
            }
            report(endpoint, &checks, &excluded, query.has("verbose"))
        }
        Some(name) => single(&checks, name).ok_or(ApiError::NoSuchPath)?,
    };
    let Health { is_healthy, text } = health;
    let status = if is_healthy { StatusCode::OK } else { StatusCode::INTERNAL_SERVER_ERROR };
    Ok(text_response(status, PLAIN, text))
}

/// Runs all checks for the metrics of their results, so that these exist even if nobody requests the server's health.
pub async fn observe(state: &ServerState) {
    for endpoint in ["healthz", "livez", "readyz"] {
        for check in checks(state, endpoint == "readyz").await {
            state.indicators.observe(endpoint, &check);
        }
    }
}

async fn checks(state: &ServerState, for_readiness: bool) -> Vec<Check> {
    let store = match tokio::time::timeout(TIMEOUT, state.registry.store().read_index()).await {
        Ok(Ok(_)) => None,
        Ok(Err(error)) => Some(error.to_string()),
        Err(_) => Some("no response in time".into()),
    };
    // Kubernetes' tools know the store's check as `etcd`. Once the store responds, this member's cache is up to date,
    // too.
    let store_checks: &[&str] =
        if for_readiness { &["etcd", "etcd-readiness", "informer-sync"] } else { &["etcd"] };
    let mut checks = vec![
        Check { name: "ping", failure: None },
        Check { name: "log", failure: log().await },
        Check { name: "tasks", failure: state.supervisor.failure() },
    ];
    checks.extend(store_checks.iter().map(|&name| Check { name, failure: store.clone() }));
    checks.extend(BEFORE_SERVING.iter().map(|&name| Check { name, failure: None }));
    if for_readiness {
        let failure = state.shutdown.is_cancelled().then(|| "process is shutting down".into());
        checks.push(Check { name: "shutdown", failure });
    }
    checks
}

/// Whether log lines can be written. They cannot if the reader of the log has stopped reading.
async fn log() -> Option<String> {
    static TURN: Semaphore = Semaphore::const_new(1);
    let write = async {
        // The permit limits the threads that may block to one.
        let turn = TURN.acquire().await;
        tokio::task::spawn_blocking(move || {
            drop(std::io::stderr().lock());
            drop(turn);
        })
        .await
    };
    let response = tokio::time::timeout(TIMEOUT, write).await;
    response.is_err().then(|| "logging blocked".into())
}
