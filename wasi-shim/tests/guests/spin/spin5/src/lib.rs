//! Runs scripts with version 5 of Spin's SDK.

use std::{net::SocketAddrV4, time::Duration};

use script::{Result, Script, Show as _, connection, owned, rows, show, sorted, unknown};
use spin_sdk::{
    http::{IncomingRequest, Request, Response},
    key_value::Store,
    llm,
    wit::{
        pg3, pg4, sqlite3,
        v2::{mysql, postgres as pg2, redis, sqlite as sqlite2},
        wasi::{config::store as config, keyvalue},
    },
};
use wasi::sockets::{
    instance_network::instance_network,
    ip_name_lookup::resolve_addresses,
    network::{IpAddressFamily, IpSocketAddress, Ipv4SocketAddress},
    tcp_create_socket::create_tcp_socket,
};

/// The handles that a script's commands share.
#[derive(Default)]
struct Handles {
    cas: Option<keyvalue::atomics::Cas>,
    sqlite2: Option<sqlite2::Connection>,
    sqlite3: Option<sqlite3::Connection>,
    mqtt: Option<spin_sdk::mqtt::Connection>,
    mysql: Option<mysql::Connection>,
    pg2: Option<pg2::Connection>,
    pg3: Option<pg3::Connection>,
    pg4: Option<pg4::Connection>,
    redis: Option<redis::Connection>,
}

#[spin_sdk::http_component]
async fn handle(request: IncomingRequest) -> Response {
    let (path, headers) = (request.path_with_query().unwrap_or_default(), request.headers().entries());
    let script = Script { path, headers, body: request.into_body().await.unwrap() };
    let mut handles = Handles::default();
    Response::new(200, script.run(async |command| execute(&mut handles, command).await).await)
}

async fn execute(handles: &mut Handles, command: &[&str]) -> Result {
    match command {
        ["config"] => show(config::get_all().map(sorted)),
        ["config", name] => show(config::get(name)),
        ["variable", name] => show(spin_sdk::variables::get(name)),
        ["sleep", millis] => Ok(std::thread::sleep(Duration::from_millis(millis.parse()?)).show()),
        ["fetch", url, command @ ..] => fetch(url, command.join(" | ")).await,
        ["connect", address] => connect(address.parse()?),
        ["resolve", name] => resolve(name),
        ["llm"] => Ok(llm::infer(llm::InferencingModel::Llama2Chat, "hello")?.text),
        ["kv", store, operation @ ..] => key_value(Store::open(store)?, operation),
        ["wasi-kv", store, operation @ ..] => wasi_key_value(&mut handles.cas, store, operation),
        ["sqlite", "changes"] => Ok(handles.sqlite3.as_ref().ok_or("not open")?.changes().show()),
        ["sqlite", "last-rowid"] => {
            Ok(handles.sqlite3.as_ref().ok_or("not open")?.last_insert_rowid().show())
        }
        ["sqlite", operation @ ..] => sqlite3(&mut handles.sqlite3, operation),
        ["sqlite2", operation @ ..] => sqlite2(&mut handles.sqlite2, operation),
        ["mqtt", operation @ ..] => script::mqtt!(&mut handles.mqtt, operation, |text| &Vec::from(text)),
        ["mysql", operation @ ..] => mysql(&mut handles.mysql, operation),
        ["pg2", operation @ ..] => pg2(&mut handles.pg2, operation),
        ["pg3", operation @ ..] => pg3(&mut handles.pg3, operation),
        ["pg", operation @ ..] => pg4(&mut handles.pg4, operation),
        ["redis", operation @ ..] => redis(&mut handles.redis, operation),
        _ => unknown(command),
    }
}

async fn fetch(url: &str, body: String) -> Result {
    let request = if body.is_empty() { Request::get(url) } else { Request::post(url, body) };
    let response: Response = spin_sdk::http::send(request).await?;
    Ok(format!("{} {}", response.status(), response.body().to_vec().show()))
}

fn connect(address: SocketAddrV4) -> Result {
    let address = Ipv4SocketAddress { port: address.port(), address: address.ip().octets().into() };
    let socket = create_tcp_socket(IpAddressFamily::Ipv4)?;
    socket.start_connect(&instance_network(), IpSocketAddress::Ipv4(address))?;
    socket.subscribe().block();
    show(socket.finish_connect().map(drop))
}

fn resolve(name: &str) -> Result {
    let addresses = resolve_addresses(&instance_network(), name)?;
    addresses.subscribe().block();
    Ok(addresses.resolve_next_address()?.map(drop).show())
}

fn key_value(store: Store, operation: &[&str]) -> Result {
    match operation {
        ["get", key] => show(store.get(key)),
        ["set", key, value] => show(store.set(key, value.as_bytes())),
        ["delete", key] => show(store.delete(key)),
        ["exists", key] => show(store.exists(key)),
        ["keys"] => show(store.get_keys().map(sorted)),
        ["hold"] => Ok(std::mem::forget(store).show()),
        _ => unknown(operation),
    }
}

script::wasi_key_value_draft2!(keyvalue);

macro_rules! sqlite {
    ($api:ident) => {
        fn $api(slot: &mut Option<$api::Connection>, operation: &[&str]) -> Result {
            let connection = connection!(slot, operation, |label| $api::Connection::open(label));
            let [verb @ ("query" | "columns"), sql, fields @ ..] = operation else {
                return unknown(operation);
            };
            let result = connection.execute(sql, &script::sqlite_parameters!($api, fields))?;
            let values = result.rows.into_iter().map(|row| row.values);
            Ok(if *verb == "query" { rows(values) } else { result.columns.show() })
        }
    };
}

sqlite!(sqlite2);
sqlite!(sqlite3);

macro_rules! rdbms {
    ($api:ident, $version:tt) => {
        fn $api(slot: &mut Option<$api::Connection>, operation: &[&str]) -> Result {
            let connection = connection!(slot, operation, |url| $api::Connection::open(url));
            let [verb, sql, fields @ ..] = operation else { return unknown(operation) };
            let parameters = script::rdbms_parameters!($version, $api, fields,);
            match *verb {
                "execute" => show(connection.execute(sql, &parameters)),
                "query" => Ok(rows(connection.query(sql, &parameters)?.rows)),
                "columns" => {
                    show(connection.query(sql, &parameters).map(|set| script::rdbms_columns!(set.columns)))
                }
                _ => unknown(operation),
            }
        }
    };
}

rdbms!(mysql, unsigned);
rdbms!(pg2, 2);
rdbms!(pg3, 3);
rdbms!(pg4, 4);

script::redis_conversions!(redis);

fn redis(slot: &mut Option<redis::Connection>, operation: &[&str]) -> Result {
    let connection = connection!(slot, operation, |url| redis::Connection::open(url));
    match operation {
        ["get", key] => show(connection.get(key)),
        ["set", key, value] => show(connection.set(key, &value.as_bytes().to_vec())),
        ["incr", key] => show(connection.incr(key)),
        ["del", keys @ ..] => show(connection.del(&owned(keys))),
        ["sadd", key, members @ ..] => show(connection.sadd(key, &owned(members))),
        ["srem", key, members @ ..] => show(connection.srem(key, &owned(members))),
        ["smembers", key] => show(connection.smembers(key).map(sorted)),
        ["publish", channel, text] => show(connection.publish(channel, &text.as_bytes().to_vec())),
        ["execute", name, fields @ ..] => {
            show(connection.execute(name, &redis_arguments(fields)).map(redis_results))
        }
        _ => unknown(operation),
    }
}
