//! Fail-over between servers that does not give up on a slow one, as in RFC 8305 (Happy Eyeballs).
//!
//! Specification: <https://www.rfc-editor.org/rfc/rfc8305>

use std::time::Duration;

use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::sleep;

/// Starts `attempts` in order, each after a failure or after `delay`, and returns the first success.
///
/// # Errors
/// All attempts have failed. Their errors are in the order of their arrival.
pub async fn first_success<T, E, F>(attempts: Vec<F>, delay: Duration) -> Result<T, Vec<E>>
where
    F: Future<Output = Result<T, E>>,
{
    let (mut waiting, mut running, mut errors) = (attempts.into_iter(), FuturesUnordered::new(), Vec::new());
    loop {
        running.extend(waiting.next());
        tokio::select! {
            biased;
            result = running.next() => match result {
                Some(Ok(value)) => return Ok(value),
                Some(Err(error)) => errors.push(error),
                None => return Err(errors),
            },
            () = sleep(delay), if !waiting.as_slice().is_empty() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An attempt of `None` hangs.
    async fn outcome(results: &[Option<Result<u8, u8>>], delay: Duration) -> Result<u8, Vec<u8>> {
        let attempt = |result: Option<Result<u8, u8>>| async move {
            let Some(result) = result else { return std::future::pending().await };
            result
        };
        first_success(results.iter().copied().map(attempt).collect(), delay).await
    }

    #[tokio::test]
    async fn the_next_attempt_starts_after_a_failure_or_the_delay() {
        let long = Duration::from_hours(1);
        assert_eq!(outcome(&[Some(Err(1)), Some(Ok(2)), Some(Ok(3))], long).await, Ok(2));
        assert_eq!(outcome(&[None, None, Some(Ok(3))], Duration::ZERO).await, Ok(3));
        assert_eq!(outcome(&[Some(Err(1)), Some(Err(2))], long).await, Err(vec![1, 2]));
        assert_eq!(outcome(&[], long).await, Err(vec![]));
    }
}
