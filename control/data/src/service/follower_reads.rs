//! Serves the pages of databases from a follower's own copy, which saves each cache miss the round trip to the leader.

use std::{sync::Arc, time::Duration};

use naru_data_client::{
    Request, Response,
    databases::{DatabaseOperation, DatabaseResponse},
};
use tokio::{sync::Semaphore, time::timeout};

use crate::{
    databases::recent_pages,
    rows::{Rows, blocking},
    tenant::Tenant,
};

/// The reads at a time. If the disk stalls, they keep their threads, and all further ones go to the leader at once.
const MAX_READS: usize = 8;
/// The time after which a read goes to the leader after all.
const READ_TIMEOUT: Duration = Duration::from_millis(200);

pub struct FollowerReads {
    rows: Rows,
    threads: Arc<Semaphore>,
}

impl FollowerReads {
    pub fn new(rows: Rows) -> Self {
        Self { rows, threads: Arc::new(Semaphore::new(MAX_READS)) }
    }

    /// `None` if the request must go to the leader, also after any failure.
    pub async fn serve(&self, tenant: &Tenant, request: &Request) -> Option<Response> {
        let Request::Database(name, DatabaseOperation::Read { version, pages }) = request else {
            return None;
        };
        let permit = self.threads.clone().try_acquire_owned().ok()?;
        let (rows, namespace) = (self.rows.clone(), tenant.uid.clone());
        let (name, version, numbers) = (name.clone(), *version, pages.clone());
        let reading = blocking(move || {
            let _permit = permit;
            let Ok(view) = rows.store.view() else { return Ok(None) };
            recent_pages(view, &namespace, &name, version, numbers, rows.clock.now())
        });
        let pages = timeout(READ_TIMEOUT, reading).await.ok()?.ok()??;
        Some(Response::Database(DatabaseResponse::Pages(pages)))
    }
}
