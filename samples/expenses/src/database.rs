//! The application's SQLite database, which all replicas share. Its schema is in `migrations`.

use anyhow::Result;
use serde_json::{Map, Value as Json};
use spin_sdk::sqlite::{Connection, Value};

/// Runs one SQL statement, and returns each row as a JSON object. Input belongs in `parameters`, never in `sql`.
pub async fn query(sql: &str, parameters: impl IntoIterator<Item = Value>) -> Result<Vec<Map<String, Json>>> {
    // Naru keeps a pool of connections, so opening one is cheap.
    let connection = Connection::open_default().await?;
    let result = connection.execute(sql, parameters).await?;
    let columns = result.columns().to_vec();
    let to_object =
        |values: Vec<Value>| columns.iter().cloned().zip(values.into_iter().map(to_json)).collect();
    Ok(result.collect().await?.into_iter().map(|row| to_object(row.values)).collect())
}

/// Runs a query, and returns the column `id` of its first row, if it has a row.
pub async fn find_id(sql: &str, parameters: impl IntoIterator<Item = Value>) -> Result<Option<i64>> {
    Ok(query(sql, parameters).await?.first().and_then(|row| row["id"].as_i64()))
}

fn to_json(value: Value) -> Json {
    match value {
        Value::Integer(number) => number.into(),
        Value::Real(number) => number.into(),
        Value::Text(text) => text.into(),
        Value::Blob(bytes) => bytes.into(),
        Value::Null => Json::Null,
    }
}
