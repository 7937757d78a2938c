//! Hostnames, and those that cover others: "" covers all, and `*.example.com` all below `example.com`.

/// Whether every host that matches `inner` also matches `outer`.
pub fn covers(outer: &str, inner: &str) -> bool {
    match outer.strip_prefix('*') {
        _ if outer.is_empty() || outer == inner => true,
        Some(suffix) => inner.len() > suffix.len() && inner.ends_with(suffix),
        None => false,
    }
}

pub fn is_wildcard(hostname: &str) -> bool {
    hostname.starts_with("*.")
}

/// The intersection of a route's hostnames with a listener's. A route without hostnames inherits the listener's.
pub(super) fn common(route_hostnames: &[String], listener_hostname: &str) -> Vec<String> {
    if route_hostnames.is_empty() {
        return vec![listener_hostname.to_owned()];
    }
    let narrower = |hostname: &String| {
        let hostname = hostname.to_ascii_lowercase();
        if covers(listener_hostname, &hostname) {
            Some(hostname)
        } else {
            covers(&hostname, listener_hostname).then(|| listener_hostname.to_owned())
        }
    };
    route_hostnames.iter().filter_map(narrower).collect()
}
