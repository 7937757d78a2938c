//! Runs scripts with version 7 of Spin's SDK.

mod otel;

use std::time::Duration;

use script::{Result, Script, Show as _, connection, owned, rows, show, sorted, unknown};
use spin_sdk::{
    experimental::wasi::{config::store as config, keyvalue},
    http::{self, Request, body::IncomingBodyExt as _},
    key_value::Store,
    llm,
    mysql::wit::mysql,
    pg::wit::postgres,
    redis::wit::redis,
    sqlite::wit::sqlite,
    time::sleep,
};

/// The handles that a script's commands share.
#[derive(Default)]
struct Handles {
    cas: Option<keyvalue::atomics::Cas>,
    sqlite: Option<sqlite::Connection>,
    mqtt: Option<spin_sdk::mqtt::Connection>,
    mysql: Option<mysql::Connection>,
    postgres: Option<postgres::Connection>,
    redis: Option<redis::Connection>,
}

#[spin_sdk::http_service]
async fn handle(request: Request) -> String {
    let script = Script {
        path: request.uri().path_and_query().map(ToString::to_string).unwrap_or_default(),
        headers: request
            .headers()
            .iter()
            .map(|(name, value)| (name.to_string(), value.as_bytes().into()))
            .collect(),
        body: request.into_body().bytes().await.unwrap().into(),
    };
    let mut handles = Handles::default();
    script.run(async |command| execute(&mut handles, command).await).await
}

async fn execute(handles: &mut Handles, command: &[&str]) -> Result {
    match command {
        ["config"] => show(config::get_all().map(sorted)),
        ["config", name] => show(config::get(name)),
        ["variable", name] => show(spin_sdk::variables::get(name).await),
        ["sleep", millis] => Ok(sleep(Duration::from_millis(millis.parse()?)).await.show()),
        ["await-requests", count] => Ok(await_requests(count.parse()?).await.show()),
        ["fetch", url, command @ ..] => fetch(url, command.join(" | ")).await,
        ["span", name, command @ ..] => otel::in_span(name, Box::pin(execute(handles, command))).await,
        ["llm"] => Ok(llm::infer(llm::InferencingModel::Llama2Chat, "hello")?.text),
        ["kv", store, operation @ ..] => key_value(Store::open(store).await?, operation).await,
        ["wasi-kv", store, operation @ ..] => wasi_key_value(&mut handles.cas, store, operation),
        ["sqlite", operation @ ..] => sqlite(&mut handles.sqlite, operation).await,
        ["mqtt", operation @ ..] => script::mqtt!(&mut handles.mqtt, operation, |text| text.into(), await),
        ["mysql", operation @ ..] => mysql(&mut handles.mysql, operation).await,
        ["pg", "open", url, certificate] => {
            let builder = postgres::ConnectionBuilder::new(url);
            builder.set_ca_root(&certificate.replace("\\n", "\n"))?;
            handles.postgres = Some(builder.build_async().await?);
            Ok(().show())
        }
        ["pg", operation @ ..] => postgres(&mut handles.postgres, operation).await,
        ["redis", operation @ ..] => redis(&mut handles.redis, operation).await,
        _ => unknown(command),
    }
}

async fn await_requests(count: u32) {
    while script::requests() < count {
        sleep(Duration::from_millis(20)).await;
    }
}

async fn fetch(url: &str, body: String) -> Result {
    let response = if body.is_empty() { http::get(url).await } else { http::post(url, body).await }?;
    let status = response.status().as_u16();
    Ok(format!("{status} {}", response.into_body().bytes().await?.to_vec().show()))
}

async fn key_value(store: Store, operation: &[&str]) -> Result {
    match operation {
        ["get", key] => show(store.get(key).await),
        ["set", key, value] => show(store.set(key, value).await),
        ["delete", key] => show(store.delete(key).await),
        ["exists", key] => show(store.exists(key).await),
        ["keys"] => show(store.get_keys().await.collect().await.map(sorted)),
        ["hold"] => Ok(std::mem::forget(store).show()),
        _ => unknown(operation),
    }
}

script::wasi_key_value_draft2!(keyvalue);

async fn sqlite(slot: &mut Option<sqlite::Connection>, operation: &[&str]) -> Result {
    let connection = connection!(slot, operation, |label| sqlite::Connection::open_async(label.into()).await);
    match *operation {
        ["changes"] => Ok(connection.changes_async().await.show()),
        ["last-rowid"] => Ok(connection.last_insert_rowid_async().await.show()),
        [verb @ ("query" | "columns"), sql, ref fields @ ..] => {
            let parameters = script::sqlite_parameters!(sqlite, fields);
            let (columns, stream, result) = connection.execute_async(sql.into(), parameters).await?;
            let values = stream.collect().await.into_iter().map(|row| row.values);
            result.await?;
            Ok(if verb == "query" { rows(values) } else { columns.show() })
        }
        _ => unknown(operation),
    }
}

macro_rules! rdbms {
    ($api:ident, $version:tt, $open:ident, $execute:ident, $query:ident) => {
        async fn $api(slot: &mut Option<$api::Connection>, operation: &[&str]) -> Result {
            let connection = connection!(slot, operation, |url| $api::Connection::$open(url.into()).await);
            let [verb, sql, ref fields @ ..] = *operation else { return unknown(operation) };
            let parameters = script::rdbms_parameters!($version, $api, fields,);
            match verb {
                "execute" => show(connection.$execute(sql.into(), parameters).await),
                "query" | "columns" => {
                    let (columns, stream, result) = connection.$query(sql.into(), parameters).await?;
                    let values = stream.collect().await;
                    result.await?;
                    Ok(if verb == "query" { rows(values) } else { script::rdbms_columns!(columns) })
                }
                _ => unknown(operation),
            }
        }
    };
}

rdbms!(mysql, unsigned, open, execute, query);
rdbms!(postgres, 4, open_async, execute_async, query_async);

script::redis_conversions!(redis);

async fn redis(slot: &mut Option<redis::Connection>, operation: &[&str]) -> Result {
    let connection = connection!(slot, operation, |url| redis::Connection::open(url.into()).await);
    match *operation {
        ["get", key] => show(connection.get(key.into()).await),
        ["set", key, value] => show(connection.set(key.into(), value.into()).await),
        ["incr", key] => show(connection.incr(key.into()).await),
        ["del", ref keys @ ..] => show(connection.del(owned(keys)).await),
        ["sadd", key, ref members @ ..] => show(connection.sadd(key.into(), owned(members)).await),
        ["srem", key, ref members @ ..] => show(connection.srem(key.into(), owned(members)).await),
        ["smembers", key] => show(connection.smembers(key.into()).await.map(sorted)),
        ["publish", channel, text] => show(connection.publish(channel.into(), text.into()).await),
        ["execute", name, ref fields @ ..] => {
            show(connection.execute(name.into(), redis_arguments(fields)).await.map(redis_results))
        }
        _ => unknown(operation),
    }
}
