//! Deadlines of requests: the client's own (`?timeout=`), but never more than the server's limits, which are
//! those of kube-apiserver.
//!
//! A request that passes its deadline is cancelled, as if its client had hung up. Writes that were already
//! proposed to the store are not affected: the store reports an unknown outcome before the deadline.

use std::{pin::Pin, time::Duration};

use http::{Method, request::Parts};
use naru_access::audit::Target;
use naru_model::{ApiError, duration::parse_go};
use tokio::time::Instant;

use super::query::Query;

/// The request timeout, unless `--request-timeout` overrides it.
pub const DEFAULT: Duration = Duration::from_mins(1);
/// Timeout for writes to objects that this server stores.
const OF_WRITES: Duration = Duration::from_secs(34);

/// A request's deadline, and the error to return when it expires.
#[derive(Debug, PartialEq, Eq)]
pub struct Deadline {
    after: Duration,
    is_of_writes: bool,
}

impl Deadline {
    /// The deadline of a request; `None` for watches and other long-running requests. `longest` is the server's limit,
    /// and `is_passed_on` is whether the request is forwarded to another server.
    ///
    /// # Errors
    /// 400 if `timeout` is not a duration.
    pub fn of(
        query: &Query<'_>,
        parts: &Parts,
        longest: Duration,
        is_passed_on: impl FnOnce() -> bool,
    ) -> Result<Option<Self>, ApiError> {
        if is_long_running(query, parts) {
            return Ok(None);
        }
        let after = match query.text("timeout") {
            "" => longest,
            text => {
                let requested = parse_go(text).map_err(|error| {
                    ApiError::BadRequest(format!("invalid timeout specified in the request URL - {error}"))
                })?;
                // Zero and negative values mean no limit of the client's own.
                let requested = Duration::try_from(requested).ok().filter(|requested| !requested.is_zero());
                requested.map_or(longest, |requested| requested.min(longest))
            }
        };
        let is_of_writes = after > OF_WRITES && is_write(parts) && !is_passed_on();
        Ok(Some(Self { after: if is_of_writes { OF_WRITES } else { after }, is_of_writes }))
    }

    /// Awaits `response` until the deadline of a request that began at `began`.
    ///
    /// A response that is ready at once, as for most reads, costs no timer.
    pub async fn keep<T>(
        self,
        began: std::time::Instant,
        response: Pin<&mut impl Future<Output = Result<T, ApiError>>>,
    ) -> Result<T, ApiError> {
        let due = Instant::from_std(began) + self.after;
        let late = if self.is_of_writes { ApiError::WriteOutOfTime } else { ApiError::OutOfTime };
        tokio::time::timeout_at(due, response).await.unwrap_or(Err(late))
    }
}

/// Whether the request may change an object.
fn is_write(parts: &Parts) -> bool {
    matches!(parts.method, Method::POST | Method::PUT | Method::PATCH | Method::DELETE)
        && (parts.uri.path().starts_with("/api/") || parts.uri.path().starts_with("/apis/"))
}

fn is_long_running(query: &Query<'_>, parts: &Parts) -> bool {
    let path = parts.uri.path();
    // Images may be large, so their transfer has no deadline.
    if path.starts_with("/naru/") {
        return true;
    }
    // A fast path: most paths need not be parsed, as no segment could name a watch or a stream.
    let is_watch = query.flag("watch");
    let is_word = |segment: &str| segment == "watch" || is_stream(segment) || segment.contains('%');
    if !is_watch && !path.split('/').any(is_word) {
        return false;
    }
    let target = Target::of(parts, is_watch);
    target.verb == "watch" || is_stream(&target.subresource)
}

fn is_stream(subresource: &str) -> bool {
    matches!(subresource, "attach" | "exec" | "log" | "portforward" | "proxy")
}

#[cfg(test)]
mod tests {
    use super::*;

    const PODS: &str = "/api/v1/namespaces/a/pods";

    fn of(method: &str, uri: &str, is_passed_on: bool) -> Result<Option<Deadline>, ApiError> {
        let request = http::Request::builder().method(method).uri(uri).body(()).expect("a request");
        let (parts, ()) = request.into_parts();
        Deadline::of(&Query::parse(parts.uri.query()), &parts, DEFAULT, || is_passed_on)
    }

    /// The timeout in milliseconds, and whether it is the timeout for writes.
    fn found(method: &str, uri: &str, is_passed_on: bool) -> Option<(u128, bool)> {
        let deadline = of(method, uri, is_passed_on).expect("a deadline");
        deadline.map(|deadline| (deadline.after.as_millis(), deadline.is_of_writes))
    }

    #[test]
    fn the_timeout_parameter_is_capped_at_a_minute() {
        for (timeout, expected) in
            [("", 60_000), ("1500ms", 1500), ("2m", 60_000), ("0", 60_000), ("-1s", 60_000)]
        {
            assert_eq!(found("GET", &format!("{PODS}?timeout={timeout}"), false), Some((expected, false)));
        }
        let error = of("GET", &format!("{PODS}?timeout=abc"), false).expect_err("no duration");
        assert_eq!(
            (error.code(), &*error.to_string()),
            (400, "invalid timeout specified in the request URL - time: invalid duration \"abc\"")
        );
        for uri in [PODS, "/healthz", &format!("{PODS}/log"), "/api/v1/namespaces/a/configmaps/exec"] {
            assert_eq!(found("GET", uri, false), Some((60_000, false)), "{uri}");
        }
    }

    #[test]
    fn writes_have_a_deadline_of_34_seconds_except_for_aggregated_apis() {
        for method in ["POST", "PUT", "PATCH", "DELETE"] {
            assert_eq!(found(method, PODS, false), Some((34_000, true)), "{method}");
            assert_eq!(found(method, &format!("{PODS}?timeout=1m"), false), Some((34_000, true)));
            assert_eq!(found(method, &format!("{PODS}?timeout=34s"), false), Some((34_000, false)));
            assert_eq!(found(method, "/apis/shop.example.com/v1/carts", true), Some((60_000, false)));
            assert_eq!(found(method, "/healthz", false), Some((60_000, false)));
        }
    }

    #[test]
    fn watches_logs_proxies_and_image_uploads_have_no_deadline() {
        for uri in [
            format!("{PODS}?watch=true&timeout=1s"),
            format!("{PODS}/p/log?timeout=abc"),
            format!("{PODS}/p/%6Cog"),
            format!("{PODS}/p/proxy/a/b"),
            "/api/v1/watch/pods?timeout=1s".into(),
            "/naru/v1/blobs/sha256:00?timeout=1s".into(),
        ] {
            assert_eq!(of("GET", &uri, false).expect("nothing is requested"), None, "{uri}");
        }
        assert_eq!(found("POST", &format!("{PODS}/p/exec"), false), None);
    }
}
