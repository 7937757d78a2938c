//! Repeats the requests on which minutes of work depend, for longer than a guest's request could wait.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use naru_data_client::{
    DataService, Error, Request, Response, call_with_repetition,
    databases::DatabaseOperation::{Commit, Read, Reserve, Stage},
};

/// The store discards the parts of a commit after about this time without a request.
const TIMEOUT: Duration = Duration::from_mins(1);

/// The beginning of a transaction fails as early as ever.
pub struct RepeatingService(pub Arc<dyn DataService>);

impl DataService for RepeatingService {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, Error>> {
        if !matches!(request, Request::Database(_, Read { .. } | Reserve { .. } | Stage { .. } | Commit(_))) {
            return self.0.call(request);
        }
        Box::pin(
            async move { call_with_repetition(&request, TIMEOUT, || self.0.call(request.clone())).await },
        )
    }
}
