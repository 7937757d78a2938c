//! The requests to the store, each with the type of its response.

use std::time::{Duration, Instant};

use naru_data_client::{
    DataService, Error, Id,
    databases::{Commit, DatabaseName, DatabaseOperation, DatabaseResponse, Head, MAX_PAGES, Page, Version},
};

use crate::protocol::{BeginRequest, BeginResponse, CommitRequest};

/// A write with an unknown outcome is sent again this often, unless this time has passed. A service that has taken longer has
/// made attempts of its own.
const MAX_REPETITIONS: u32 = 3;
const REPETITION_TIMEOUT: Duration = Duration::from_secs(1);

/// One database of a service.
#[derive(Clone, Copy)]
pub struct Requests<'a> {
    pub service: &'a dyn DataService,
    pub name: &'a DatabaseName,
}

impl Requests<'_> {
    pub async fn begin(self, request: BeginRequest) -> Result<BeginResponse, Error> {
        let since = request.since.head.version;
        let operation = match request.lock {
            Some(holder) if !request.confirms => DatabaseOperation::Lock { since, holder },
            lock => DatabaseOperation::Begin { since, lock },
        };
        match self.without_effect(operation).await? {
            DatabaseResponse::Began { head, changed, pages } => Ok(BeginResponse { head, changed, pages }),
            _ => Err(Error::unexpected_response()),
        }
    }

    pub async fn read(self, version: Version, pages: Vec<u32>) -> Result<Vec<Page>, Error> {
        match self.without_effect(DatabaseOperation::Read { version, pages }).await? {
            DatabaseResponse::Pages(pages) => Ok(pages),
            _ => Err(Error::unexpected_response()),
        }
    }

    /// After a failure, the lock runs out.
    pub async fn unlock(self, holder: Id) {
        _ = self.service.database(self.name, DatabaseOperation::Unlock(holder)).await;
    }

    pub async fn reserve(self, commit: Id, parent: Version) -> Result<(), Error> {
        self.without_effect(DatabaseOperation::Reserve { commit, parent }).await.map(drop)
    }

    /// After a failure, the reservation runs out.
    pub async fn release(self, commit: Id) {
        _ = self.without_effect(DatabaseOperation::Release(commit)).await;
    }

    pub async fn mark(self, reason: String) -> Result<(), Error> {
        self.without_effect(DatabaseOperation::Mark(reason)).await.map(drop)
    }

    /// Sends the pages of `commit` as its next part.
    pub async fn stage(self, commit: &mut Commit) -> Result<(), Error> {
        let (parent, holder, pages) = (commit.parent, commit.holder, std::mem::take(&mut commit.pages));
        let part = commit.parts;
        commit.parts += 1;
        self.without_effect(DatabaseOperation::Stage { commit: commit.id, parent, holder, part, pages })
            .await
            .map(drop)
    }

    /// Returns the new head, and whether the lock is contended.
    pub async fn commit(self, commit: Commit) -> Result<(Head, bool), Error> {
        match self.repeating(DatabaseOperation::Commit(commit)).await? {
            DatabaseResponse::Committed { head, is_contended } => Ok((head, is_contended)),
            _ => Err(Error::OutcomeUnknown),
        }
    }

    /// As [`Self::commit`], in as many parts as the changes need.
    pub async fn commit_changes(self, request: CommitRequest) -> Result<(Head, bool), Error> {
        let CommitRequest { id, parent, changes, holder, keeps_lock } = request;
        let (parent, page_count) = (Some(parent), changes.page_count);
        let mut commit = Commit { id, parent, parts: 0, pages: Vec::new(), page_count, holder, keeps_lock };
        for counted in changes.pages.values() {
            if commit.pages.len() == MAX_PAGES {
                self.stage(&mut commit).await?;
            }
            commit.pages.push(counted.page.clone());
        }
        self.commit(commit).await
    }

    /// For operations that change no content, whatever their outcome is.
    async fn without_effect(self, operation: DatabaseOperation) -> Result<DatabaseResponse, Error> {
        self.repeating(operation).await.map_err(|error| match error {
            Error::OutcomeUnknown => Error::Unavailable("it did not respond".into()),
            error => error,
        })
    }

    async fn repeating(self, operation: DatabaseOperation) -> Result<DatabaseResponse, Error> {
        let (started, is_commit) = (Instant::now(), matches!(operation, DatabaseOperation::Commit(_)));
        let mut repetitions = 0;
        loop {
            match self.service.database(self.name, operation.clone()).await {
                Err(Error::OutcomeUnknown) => {}
                // Only a conflict proves that the earlier attempt has failed, too.
                Err(error) if is_commit && repetitions > 0 && !matches!(error, Error::Conflict(_)) => {}
                result => return result,
            }
            if repetitions == MAX_REPETITIONS || started.elapsed() >= REPETITION_TIMEOUT {
                return Err(Error::OutcomeUnknown);
            }
            repetitions += 1;
        }
    }
}
