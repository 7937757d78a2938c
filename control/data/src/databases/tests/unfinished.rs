//! Uploads and imports at a full quota, beside a database with history.

use naru_data_client::{
    Request,
    blobs::{BlobOperation, CHUNK_BYTES, ObjectName},
};
use naru_store::Store;

use super::{
    quota::{used, with_quota},
    *,
};
use crate::{
    Executor,
    databases::{retention::HOUR, shortage::UPLOAD_SILENCE},
};

impl Fixture {
    /// The quota has space for three chunks beside the history, and for six without it.
    async fn with_history() -> Self {
        let mut fixture = Fixture::new();
        fixture.tenant.quota.namespace_bytes = 1_850_000;
        for value in 0..=14 {
            fixture.advance(HOUR);
            fixture.write(&filled(1..=20, value), 20).await;
        }
        fixture.blob(BlobOperation::CreateContainer { container: "c".into(), created: None }).await.unwrap();
        fixture.advance(HOUR);
        fixture.collect().await;
        fixture
    }

    pub async fn blob(&self, operation: BlobOperation) -> Result<(), Error> {
        let executor =
            Executor::new(self.store().clone(), Store::in_memory(), self.databases.rows.clock.clone());
        executor.execute(&self.tenant, Request::Blob("photos".into(), operation)).await.map(drop)
    }

    pub async fn upload(&self, chunks: u32) -> Result<Id, Error> {
        let content = Id::random();
        for index in 0..chunks {
            self.blob(BlobOperation::Append { content, index, chunk: vec![0; CHUNK_BYTES].into() }).await?;
        }
        Ok(content)
    }

    pub async fn finish(&self, content: Id, index: u32, bytes: usize) -> Result<(), Error> {
        let name = ObjectName { container: "c".into(), object: content.to_string() };
        self.blob(BlobOperation::Finish { content, index, chunk: vec![0; bytes].into(), name, created: None })
            .await
    }
}

#[tokio::test]
async fn an_upload_that_fails_or_is_aborted_leaves_nothing_and_destroys_nothing() {
    let fixture = Fixture::with_history().await;
    let before = (fixture.kept().await, used(&fixture));
    assert!(matches!(fixture.upload(7).await, Err(Error::QuotaExceeded(_))));
    assert_eq!((fixture.kept().await, used(&fixture)), before);

    let content = fixture.upload(6).await.unwrap();
    assert!(matches!(fixture.finish(content, 6, CHUNK_BYTES).await, Err(Error::QuotaExceeded(_))));
    assert_eq!((fixture.kept().await, used(&fixture)), before);

    let content = fixture.upload(6).await.unwrap();
    fixture.blob(BlobOperation::Abort(content)).await.unwrap();
    assert!(matches!(fixture.finish(content, 6, 1).await, Err(Error::Expired(_))));
    assert_eq!((fixture.kept().await, used(&fixture)), before);
}

#[tokio::test]
async fn an_upload_blocks_no_commit_and_takes_history_only_when_it_finishes() {
    let fixture = Fixture::with_history().await;
    let (before, quota) = (fixture.kept().await, fixture.tenant.quota.namespace_bytes);
    let content = fixture.upload(6).await.unwrap();
    assert!(used(&fixture) > quota);
    fixture.collect().await;
    fixture.database("other").write(&filled(1..=10, 1), 10).await;
    assert_eq!(fixture.kept().await, before);

    fixture.finish(content, 6, 1).await.unwrap();
    let (kept, bytes) = (fixture.kept().await, used(&fixture));
    assert!(bytes <= quota && (2..before.len()).contains(&kept.len()), "{bytes} {kept:?}");
    fixture.blob(BlobOperation::Abort(content)).await.unwrap();
    assert_eq!(used(&fixture), bytes, "a late abort must not touch the object");
}

#[tokio::test]
async fn only_a_silent_upload_gives_way_to_another() {
    let fixture = Fixture::with_history().await;
    let before = fixture.kept().await;
    fixture.upload(6).await.unwrap();
    assert!(matches!(fixture.upload(2).await, Err(Error::QuotaExceeded(_))));
    fixture.advance(UPLOAD_SILENCE);
    fixture.finish(fixture.upload(2).await.unwrap(), 2, 1).await.unwrap();
    assert_eq!(fixture.kept().await, before);
}

#[tokio::test]
async fn an_import_or_a_commit_that_cannot_fit_leaves_nothing_and_destroys_nothing() {
    let fixture = Fixture::with_history().await;
    let (other, before) = (fixture.database("other"), fixture.kept().await);
    let import = commit(None, &Content::new(), 900);
    for part in 0..5 {
        let staged = other.stage(&import, part, &filled(180 * part + 1..=180 * part + 180, 1)).await;
        assert_eq!(staged.is_ok(), part < 4, "{staged:?}");
        fixture.collect().await;
    }
    assert_eq!(other.usage(), Usage::default());
    assert!(matches!(other.try_write(&filled(1..=900, 1), 900).await, Err(Error::QuotaExceeded(_))));
    assert_eq!(fixture.kept().await, before);
}

#[tokio::test]
async fn pages_that_are_staged_again_earn_no_quota() {
    let fixture = with_quota(3).await;
    let import = commit(None, &Content::new(), 20);
    for part in 0..10 {
        fixture.stage(&import, part, &filled(1..=20, 1)).await.unwrap();
    }
    let written = fixture.database("other").try_write(&filled(1..=50, 1), 50).await;
    assert!(matches!(written, Err(Error::QuotaExceeded(_))), "{written:?}");
}

#[tokio::test]
async fn a_history_of_small_pages_is_not_shed_for_a_write_that_would_still_not_fit() {
    let mut fixture = Fixture::new();
    for _ in 0..10 {
        fixture.advance(HOUR);
        let mut small = commit(Some(fixture.head().await.version), &filled(1..=20, 0), 20);
        for page in &mut small.pages {
            page.data = vec![1; 30].into();
        }
        fixture.send(small).await.unwrap();
    }
    fixture.write(&filled(1..=200, 1), 200).await;
    fixture.tenant.quota.namespace_bytes = used(&fixture) + 10_000;
    let before = fixture.kept().await;
    let written = fixture.database("other").try_write(&filled(1..=50, 1), 50).await;
    assert!(matches!(written, Err(Error::QuotaExceeded(_))), "{written:?}");
    assert_eq!(fixture.kept().await, before);
}

#[tokio::test]
async fn an_upload_that_fills_the_cluster_costs_other_namespaces_no_history() {
    let mut fixture = Fixture::with_history().await;
    fixture.tenant.quota.total_bytes = 2_500_000;
    let (before, mut neighbour) = (fixture.kept().await, fixture.database("other"));
    neighbour.tenant.uid = "neighbour".into();
    let content = neighbour.upload(6).await.unwrap();
    fixture.collect().await;
    assert_eq!(fixture.kept().await, before);

    neighbour.blob(BlobOperation::CreateContainer { container: "c".into(), created: None }).await.unwrap();
    neighbour.finish(content, 6, 1).await.unwrap();
    fixture.collect().await;
    assert!(fixture.kept().await.len() < before.len());
}
