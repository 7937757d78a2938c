//! The API paths that the page reads.
//!
//! A session has the user's credentials behind it. So it must not reach Secrets, nor the subresources for which `GET`
//! does more than read: `exec`, `attach`, `portforward` and `proxy`. The one exception is a node's statistics.

/// `*` is a name.
const CLUSTER_PATHS: [&str; 12] = [
    "/version",
    "/api/v1/namespaces",
    "/api/v1/nodes",
    "/api/v1/nodes/*/proxy/stats/summary",
    "/apis/metrics.k8s.io/v1beta1/nodes",
    "/apis/telemetry.naru.dev/v1alpha1/namespaces/*/usage",
    "/naru/v1/images",
    "/naru/v1/members",
    "/naru/v1/namespaces/*/history/*",
    "/naru/v1/namespaces/*/status",
    "/naru/v1/status",
    "/naru/v1/status/snapshots",
];

/// Paths below an API group, and below each of its namespaces. `*` is a name.
const NAMESPACED_PATHS: [(&str, &[&str]); 8] = [
    ("/api/v1/", &["events", "pods", "pods/*/log", "services"]),
    ("/apis/apps/v1/", &["controllerrevisions", "daemonsets", "deployments", "replicasets", "statefulsets"]),
    ("/apis/batch/v1/", &["cronjobs", "jobs"]),
    ("/apis/gateway.networking.k8s.io/v1/", &["gateways", "httproutes"]),
    ("/apis/metrics.k8s.io/v1beta1/", &["pods"]),
    ("/apis/naru.dev/v1alpha1/", &["queues"]),
    ("/apis/networking.k8s.io/v1/", &["ingresses"]),
    (
        "/apis/telemetry.naru.dev/v1alpha1/",
        &["workloads", "workloads/*", "workloads/*/imports", "workloads/*/log", "workloads/*/requests"],
    ),
];

pub fn is_allowed(path: &str) -> bool {
    let segments: Vec<_> = path.split('/').collect();
    CLUSTER_PATHS.iter().any(|pattern| is_match(pattern, &segments))
        || NAMESPACED_PATHS.iter().any(|(group, patterns)| {
            let Some(rest) = path.strip_prefix(group) else { return false };
            let segments: Vec<_> = rest.split('/').collect();
            let segments = match segments.as_slice() {
                ["namespaces", namespace, rest @ ..] if is_name(namespace) => rest,
                all => all,
            };
            patterns.iter().any(|pattern| is_match(pattern, segments))
        })
}

fn is_match(pattern: &str, segments: &[&str]) -> bool {
    pattern.split('/').count() == segments.len()
        && pattern.split('/').zip(segments).all(|(expected, segment)| match expected {
            "*" => is_name(segment),
            literal => literal == *segment,
        })
}

/// Excludes `..` and percent-encoding, which a server might resolve to another path.
fn is_name(segment: &str) -> bool {
    segment.starts_with(|letter: char| letter.is_ascii_alphanumeric())
        && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reads_of_the_page_are_allowed() {
        for path in [
            "/api/v1/pods",
            "/api/v1/namespaces",
            "/api/v1/namespaces/shop/pods/web-0/log",
            "/apis/batch/v1/cronjobs",
            "/naru/v1/namespaces/shop/history/web",
            "/apis/naru.dev/v1alpha1/queues",
            "/apis/telemetry.naru.dev/v1alpha1/namespaces/shop/workloads/deployment.web/requests",
        ] {
            assert!(is_allowed(path), "{path}");
        }
    }

    #[test]
    fn nothing_else_is() {
        for path in [
            "",
            "/api/v1/secrets",
            "/api/v1/namespaces/pods",
            "/api/v1/namespaces/shop/secrets/pods",
            "/api/v1/namespaces/shop/pods/web/exec",
            "/api/v1/namespaces/shop/pods/web/log/../exec",
            "/api/v1/namespaces/shop/pods/web%2Fproxy/log",
            "/api/v1/namespaces/../pods",
            "/api/v1/namespaces//pods",
            "/api/v1/nodes/amber/proxy/pods",
            "/api/v1/nodes/amber:22/proxy/stats/summary",
            "/naru/v1/members/amber",
            "/naru/v1/snapshot",
            "/naru/v1/namespaces/shop/applications/web",
            "/apis/data.naru.dev/v1alpha1/namespaces/shop/queues",
            "//example.com/api/v1/pods",
        ] {
            assert!(!is_allowed(path), "{path}");
        }
    }
}
