//! Copies the databases and blobs of a container's mounts to the data store.

use std::sync::Arc;

use naru_wasm_databases::DatabaseCopy;
use naru_wasm_engine::{ContainerContext, CopyError};
use naru_wasm_storage::BlobCopy;

/// Returns a summary that begins with `copied`. After a failure, the data store does not keep the
/// partial copy, which would use up the quota of the next attempt.
pub async fn copy_data(context: Arc<ContainerContext>, owner: String) -> Result<String, CopyError> {
    let blobs = BlobCopy::begin(&context, &owner).await?;
    let databases = DatabaseCopy::begin(&context, &owner).await?;
    let copied = async {
        let database_count = if let Some(databases) = &databases { databases.run().await? } else { 0 };
        let blob_count = if let Some(blobs) = &blobs { blobs.run().await? } else { 0 };
        Ok::<_, CopyError>(format!(
            "copied {} and {}",
            counted(database_count, "SQLite database"),
            counted(blob_count, "blob")
        ))
    };
    let outcome = copied.await;
    if outcome.is_err() {
        if let Some(databases) = &databases {
            databases.undo().await;
        }
        if let Some(blobs) = &blobs {
            // The next attempt clears the store, too.
            let _ = blobs.clear().await;
        }
    }
    outcome
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
