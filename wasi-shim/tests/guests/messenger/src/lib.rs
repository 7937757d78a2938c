//! Sends messages with `wasmcloud:messaging`, and runs those that it gets as scripts.

#[path = "../../wasmcloud/src/service.rs"]
mod service;

use std::time::Duration;

use script::{Result, Script, Show as _, show, unknown};
use wasmcloud::messaging::{consumer, types::BrokerMessage};
use wasmcloud_component::wasi::config::store as config;

wit_bindgen::generate!();

struct Handler;

export!(Handler);

impl exports::wasmcloud::messaging::handler::Guest for Handler {
    fn handle_message(message: BrokerMessage) -> std::result::Result<(), String> {
        let results = service::run(Script { path: message.subject, headers: Vec::new(), body: message.body });
        let Some(subject) = message.reply_to else { return Ok(()) };
        consumer::publish(&BrokerMessage { subject, body: results.into(), reply_to: None })
    }
}

fn execute(command: &[&str]) -> Result {
    let body = |fields: &[&str]| fields.join(" | ").replace("; ", "\n").into_bytes();
    match command {
        ["config", name] => show(config::get(name)),
        ["sleep", millis] => Ok(std::thread::sleep(Duration::from_millis(millis.parse()?)).show()),
        ["publish", subject, script @ ..] => show(consumer::publish(&BrokerMessage {
            subject: subject.to_string(),
            body: body(script),
            reply_to: None,
        })),
        ["request", subject, millis, script @ ..] => {
            Ok(consumer::request(subject, &body(script), millis.parse()?)?.body.show())
        }
        _ => unknown(command),
    }
}
