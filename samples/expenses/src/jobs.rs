//! Work in the background.
//!
//! A message or a tick can arrive twice, and a handler can be interrupted anywhere. So every step can be repeated,
//! and the step that records the work as done comes last.

use anyhow::{Context as _, Result, ensure};
use spin_sdk::{
    http::{self, StatusCode, body::IncomingBodyExt as _},
    wasip3::http_compat::IncomingRequestBody,
};

use crate::{
    csv,
    database::{find_id, query},
    files,
};

pub async fn enqueue_import(id: i64) -> Result<()> {
    let status = http::post("http://queue.naru.internal/imports", id.to_string()).await?.status();
    ensure!(status == StatusCode::ACCEPTED, "the queue refused the statement {id} with {status}");
    Ok(())
}

/// Copies the expenses of a statement from its file into the database. The message is the statement's id.
pub async fn import(message: IncomingRequestBody) -> Result<()> {
    let id: i64 = serde_json::from_slice(&message.bytes().await?).context("the message is not an id")?;
    if find_id("SELECT id FROM statements WHERE id = ? AND state = 'waiting'", [id.into()]).await?.is_none() {
        return Ok(());
    }
    match csv::parse(&files::read(id)?) {
        Ok(expenses) => {
            // One statement inserts all rows or none, with a single commit.
            let insert = "INSERT OR IGNORE INTO expenses (statement_id, position, date, category, cents, description)
                          SELECT ?, key, value ->> 0, value ->> 1, value ->> 2, value ->> 3 FROM json_each(?)";
            query(insert, [id.into(), serde_json::to_string(&expenses)?.into()]).await?;
            query("UPDATE statements SET state = 'imported' WHERE id = ?", [id.into()]).await?;
        }
        // Another attempt would not fix the file, so the message counts as handled.
        Err(error) => {
            let update = "UPDATE statements SET state = 'failed', error = ? WHERE id = ?";
            query(update, [format!("{error:#}").into(), id.into()]).await?;
        }
    }
    Ok(())
}

/// Gives up on uploads that were interrupted a day ago, and deletes files after 30 days. Their expenses stay.
pub async fn clean_up() -> Result<()> {
    let give_up = "UPDATE statements SET state = 'failed', error = 'the import did not finish'
                   WHERE state = 'waiting' AND uploaded_at < datetime('now', '-1 day')";
    query(give_up, []).await?;
    let expired =
        "SELECT id FROM statements WHERE has_file AND uploaded_at < datetime('now', '-30 days') LIMIT 1";
    while let Some(id) = find_id(expired, []).await? {
        files::delete(id)?;
        query("UPDATE statements SET has_file = FALSE WHERE id = ?", [id.into()]).await?;
    }
    Ok(())
}
