//! The cluster's gateways, as clients of the API see them.

use std::time::Duration;

use anyhow::bail;
use http::Request;
use naru_routing::{
    GATEWAY_GROUP, ObjectKey,
    route_check::{self, RouteState},
};
use tokio::time::Instant;

use crate::output;

/// The time that gateways get to follow a route.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(15);
/// The time for which a refusal must last. It may come from a node or a status that lags behind another object.
const REFUSAL_TIME: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Waits until the gateways of all responsive nodes send requests where the HTTPRoute says, and its backends take them.
///
/// It needs only the API and the role `view`, and no request reaches a backend. If that cannot be confirmed in time, it warns.
///
/// # Errors
/// The route does not exist or is not accepted, or another route gets the requests for one of its hosts.
pub async fn confirm_route(client: &kube::Client, namespace: &str, route: &str) -> anyhow::Result<()> {
    let (key, deadline) = (ObjectKey::new(namespace, route), Instant::now() + CONFIRM_TIMEOUT);
    let mut refused_at = None;
    loop {
        let (reason, is_final) = match route_state(client, &key).await {
            Ok(RouteState::Followed) => return Ok(()),
            Ok(RouteState::Refused(message)) => {
                if refused_at.get_or_insert_with(Instant::now).elapsed() >= REFUSAL_TIME {
                    bail!("{}", output::printable(&message, &[]));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            Ok(RouteState::Pending(reason)) => (reason, false),
            Err(kube::Error::Api(status)) => (status.message.clone(), status.code == 403),
            Err(error) => (error.to_string(), false),
        };
        if is_final || Instant::now() >= deadline {
            let reason = output::printable(&reason, &[]);
            eprintln!("naru: warning: not all gateways have confirmed the route {route}: {reason}");
            return Ok(());
        }
        refused_at = None;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn route_state(client: &kube::Client, route: &ObjectKey) -> kube::Result<RouteState> {
    let get = |path: String| Request::get(path).body(Vec::new()).map_err(kube::Error::HttpError);
    // A consistent read brings the member up to date, whose copy of the route the check uses.
    let path = format!("/apis/{GATEWAY_GROUP}/v1/namespaces/{}/httproutes/{}", route.namespace, route.name);
    match client.request_text(get(path)?).await {
        Err(kube::Error::Api(status)) if status.code == 404 => (),
        read => _ = read?,
    }
    client.request(get(route_check::path(route))?).await
}
