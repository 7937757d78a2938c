//! Runs scripts with Spin's first ABI, and prints Redis messages.
//!
//! The SDKs of that ABI are in no registry. The bindings come from a fork of their generator, wit-bindgen 0.2.

use std::{
    future::Future as _,
    pin::pin,
    task::{Context, Poll, Waker},
};

use script::{Result, Script, Show as _, rows, show, sorted, unknown};

wai_bindgen_rust::export!("wai/spin-http.wai");
wai_bindgen_rust::export!("wai/spin-redis.wai");
wai_bindgen_rust::import!("wai/key-value.wai");
wai_bindgen_rust::import!("wai/other-host.wai");
wai_bindgen_rust::import!("wai/outbound-mysql.wai");
wai_bindgen_rust::import!("wai/outbound-pg.wai");
wai_bindgen_rust::import!("wai/outbound-redis.wai");
wai_bindgen_rust::import!("wai/spin-config.wai");
wai_bindgen_rust::import!("wai/sqlite.wai");
wai_bindgen_rust::import!("wai/wasi-outbound-http.wai");

/// TinyGo's modules have this export, too.
#[no_mangle]
extern "C" fn _start() {}

struct SpinHttp;

impl spin_http::SpinHttp for SpinHttp {
    fn handle_http_request(request: spin_http::Request) -> spin_http::Response {
        let headers = request.headers.into_iter().map(|(name, value)| (name, value.into())).collect();
        let script = Script { path: request.uri, headers, body: request.body.unwrap_or_default() };
        let run = pin!(script.run(async |command| execute(command)));
        let Poll::Ready(body) = run.poll(&mut Context::from_waker(Waker::noop())) else { unreachable!() };
        let headers = vec![("x-method".into(), format!("{:?}", request.method))];
        spin_http::Response { status: 200, headers: Some(headers), body: Some(body.into()) }
    }
}

struct SpinRedis;

impl spin_redis::SpinRedis for SpinRedis {
    fn handle_redis_message(message: Vec<u8>) -> std::result::Result<(), spin_redis::Error> {
        Ok(println!("message: {}", message.show()))
    }
}

fn execute(command: &[&str]) -> Result {
    match command {
        ["variable", name] => show(spin_config::get_config(name)),
        ["fetch", url, command @ ..] => fetch(url, &command.join(" | ")),
        ["unknown"] => Ok(other_host::lookup("a")),
        ["kv", store, operation @ ..] => key_value(key_value::open(store)?, operation),
        ["sqlite", label, sql, text] => {
            let connection = sqlite::open(label)?;
            let result = sqlite::execute(connection, sql, &[sqlite::ValueParam::Text(text)]);
            sqlite::close(connection);
            Ok(rows(result?.rows))
        }
        ["mysql", url, "query", sql] => Ok(rows(outbound_mysql::query(url, sql, &[])?.rows)),
        ["mysql", url, "execute", sql, text] => {
            show(outbound_mysql::execute(url, sql, &[outbound_mysql::ValueParam::Str(text)]))
        }
        ["pg", url, sql] => Ok(rows(outbound_pg::query(url, sql, &[])?.rows)),
        ["pg", url, sql, text] => {
            Ok(rows(outbound_pg::query(url, sql, &[outbound_pg::ValueParam::Str(text)])?.rows))
        }
        ["redis", url, "get", key] => show(outbound_redis::get(url, key)),
        ["redis", url, "incr", key] => show(outbound_redis::incr(url, key)),
        ["redis", url, "publish", channel, text] => {
            show(outbound_redis::publish(url, channel, text.as_bytes()))
        }
        ["redis", url, "execute", name, text] => Ok(rows([outbound_redis::execute(
            url,
            name,
            &[outbound_redis::Parameter::Binary(text.as_bytes())],
        )?])),
        _ => unknown(command),
    }
}

/// The host has to ignore the first two headers.
fn fetch(uri: &str, body: &str) -> Result {
    let response = wasi_outbound_http::request(wasi_outbound_http::Outgoing {
        method: wasi_outbound_http::Method::Post,
        uri,
        headers: &[("host", "forged"), ("content-length", "1"), ("x-from", "spin1")],
        params: &[],
        body: Some(body.as_bytes()),
    })?;
    Ok(format!("{} {}", response.status, response.body.show()))
}

fn key_value(store: u32, operation: &[&str]) -> Result {
    let result = match operation {
        ["get", key] => show(key_value::get(store, key)),
        ["set", key, value] => show(key_value::set(store, key, value.as_bytes())),
        ["delete", key] => show(key_value::delete(store, key)),
        ["exists", key] => show(key_value::exists(store, key)),
        ["keys"] => show(key_value::get_keys(store).map(sorted)),
        _ => unknown(operation),
    };
    key_value::close(store);
    result
}
