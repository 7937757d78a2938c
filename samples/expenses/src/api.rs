//! The API of the page.
//!
//! It changes data only with PUT and DELETE, which browsers do not let other sites send.

use anyhow::{Result, anyhow};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use serde_json::json;
use spin_sdk::{http::StatusCode, wasip3::http_compat::IncomingRequestBody};

use crate::{
    database::{find_id, query},
    files, jobs,
    response::{Response, no_content, response, text},
};

const MAX_UPLOAD_BYTES: usize = 1024 * 1024;

pub async fn overview() -> Result<Response> {
    // The statements come first: once one is shown as imported, the later queries have its expenses.
    let statements = "SELECT name, state, error, has_file FROM statements ORDER BY id DESC LIMIT 100";
    let categories = "SELECT category, sum(cents) AS cents FROM expenses GROUP BY 1 ORDER BY 2 DESC LIMIT 10";
    let expenses = "SELECT date, category, cents, description FROM expenses ORDER BY date DESC LIMIT 20";
    let overview = json!({
        "statements": query(statements, []).await?,
        "categories": query(categories, []).await?,
        "expenses": query(expenses, []).await?,
    });
    Ok(response(StatusCode::OK, "application/json", serde_json::to_vec(&overview)?))
}

/// Stores a file, and leaves its import to the queue.
pub async fn upload(name: &str, body: IncomingRequestBody) -> Result<Response> {
    if !is_valid_name(name) {
        let rule = "A name ends in .csv, and has up to 100 letters, digits, dots, dashes and underscores.";
        return Ok(text(StatusCode::BAD_REQUEST, rule));
    }
    // The limit applies while the body is read, because a client need not send Content-Length.
    let content = match Limited::new(body, MAX_UPLOAD_BYTES).collect().await {
        Ok(content) => content.to_bytes(),
        Err(error) if error.is::<LengthLimitError>() => {
            return Ok(text(StatusCode::PAYLOAD_TOO_LARGE, "A file can have at most 1 MiB."));
        }
        Err(error) => return Err(anyhow!(error)),
    };
    let insert = "INSERT INTO statements (name) VALUES (?) ON CONFLICT DO NOTHING RETURNING id";
    let Some(id) = find_id(insert, [name.into()]).await? else {
        return Ok(text(StatusCode::CONFLICT, "A statement of this name exists. Delete it first."));
    };
    let submitted = async {
        files::write(id, &content)?;
        jobs::enqueue_import(id).await
    };
    if let Err(error) = submitted.await {
        // This frees the name for the client's next attempt. If it fails too, the cleanup reports the statement.
        let _ = remove(id).await;
        return Err(error);
    }
    Ok(text(StatusCode::ACCEPTED, "The file will be imported."))
}

pub async fn download(name: &str) -> Result<Response> {
    match find_id("SELECT id FROM statements WHERE name = ? AND has_file", [name.into()]).await? {
        Some(id) => Ok(response(StatusCode::OK, "text/csv", files::read(id)?)),
        None => Ok(text(StatusCode::NOT_FOUND, "There is no such file.")),
    }
}

/// Deletes a statement with its file and its expenses. It is no error if there is none.
pub async fn delete(name: &str) -> Result<Response> {
    if let Some(id) = find_id("SELECT id FROM statements WHERE name = ?", [name.into()]).await? {
        remove(id).await?;
    }
    Ok(no_content())
}

async fn remove(id: i64) -> Result<()> {
    // The row goes last, so that a second attempt still finds the file.
    files::delete(id)?;
    query("DELETE FROM statements WHERE id = ?", [id.into()]).await?;
    Ok(())
}

fn is_valid_name(name: &str) -> bool {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    is_plain && name.len() <= 100 && name.to_ascii_lowercase().ends_with(".csv")
}
