//! A pod's client, and the repetition of requests for clients that have another way to the store.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use naru_guest_store_client::{Access, AccessError, Attempts, Call, FailoverClient};
use tokio::time::sleep;

use crate::{
    DataService, Error, Request, Response,
    databases::LOCK_WAIT,
    wire::{DataProtocol, encode_request},
};

/// A client for the data of one pod's namespace. It fails over between servers. Clones share one connection.
#[derive(Clone)]
pub struct Client(Arc<FailoverClient<DataProtocol>>);

impl Client {
    /// Creates a client without connecting. `access` is called for each new connection.
    pub fn new<F>(access: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Access, AccessError>> + Send + 'static,
    {
        Self(Arc::new(FailoverClient::new(access)))
    }
}

impl DataService for Client {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(async move {
            request.check()?;
            self.0.call(&request, encode_request(&request)).await
        })
    }
}

impl Call for Request {
    type Error = Error;

    fn is_write(&self) -> bool {
        Self::is_write(self)
    }

    fn is_repeatable(&self) -> bool {
        Self::is_repeatable(self)
    }

    fn settles(&self, error: &Error) -> bool {
        Self::settles(self, error)
    }

    fn lock_wait(&self) -> Option<Duration> {
        self.waits_for_lock().then_some(LOCK_WAIT)
    }
}

/// Checks `request`, and makes attempts as [`DataService::call`] describes, of which the last begins a second before
/// `timeout`. An attempt needs a timeout of its own, and returns [`Error::Unavailable`] only if it has had no effect.
pub async fn call_with_repetition<F>(
    request: &Request,
    timeout: Duration,
    mut attempt: impl FnMut() -> F,
) -> Result<Response, Error>
where
    F: Future<Output = Result<Response, Error>>,
{
    request.check()?;
    let mut attempts = Attempts::start();
    loop {
        let delay = match attempt().await {
            Ok(response) => return Ok(response),
            Err(error) => attempts.delay_after(request, error, timeout)?,
        };
        sleep(delay).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Id,
        databases::{Commit, DatabaseName, DatabaseOperation},
    };

    #[test]
    fn an_unknown_outcome_stays_unknown_until_a_repetition_settles_it() {
        let request =
            |operation| Request::Database(DatabaseName { owner: "a".into(), label: "b".into() }, operation);
        let commit = request(DatabaseOperation::Commit(Commit {
            id: Id::default(),
            parent: None,
            parts: 0,
            pages: Vec::new(),
            page_count: 0,
            holder: Id::default(),
            keeps_lock: false,
        }));
        let (delete, read) =
            (request(DatabaseOperation::Delete), request(DatabaseOperation::History { before: None }));
        let (done, unknown) = (Ok(Response::Done), Err(Error::OutcomeUnknown));
        let (down, full) = (Err(Error::Unavailable("down".into())), Err(Error::QuotaExceeded("full".into())));
        let conflict = Err(Error::Conflict("late".into()));
        // The second attempt is the last for which there is time.
        for (request, first, second, expected) in [
            (&commit, &unknown, &done, &done),
            (&commit, &unknown, &conflict, &conflict),
            (&commit, &unknown, &full, &unknown),
            (&commit, &unknown, &down, &unknown),
            (&commit, &down, &full, &full),
            (&commit, &down, &down, &down),
            (&commit, &conflict, &done, &conflict),
            (&delete, &unknown, &done, &unknown),
            (&delete, &down, &done, &done),
            (&read, &unknown, &down, &down),
        ] {
            let mut attempts = Attempts::start();
            let result = attempts
                .delay_after(request, first.clone().unwrap_err(), Duration::from_hours(1))
                .and_then(|_| {
                    second
                        .clone()
                        .map_err(|error| attempts.delay_after(request, error, Duration::ZERO).unwrap_err())
                });
            assert_eq!(&result, expected, "{request:?} after {first:?} and {second:?}");
        }
    }
}
