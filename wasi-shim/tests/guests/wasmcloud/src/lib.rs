//! Runs scripts with wasmCloud's SDK.

mod links;
mod naru_key_value;
mod service;

use std::time::Duration;

use script::{Result, Show as _, owned, show, sorted, unknown};
use service::{read, write};
use wasmcloud_component::wasi::{
    blobstore::{
        blobstore,
        container::Container,
        types::{IncomingValue, ObjectId, OutgoingValue},
    },
    config::store as config,
    keyvalue,
    logging::logging::{Level, log},
};

fn execute(command: &[&str]) -> Result {
    match command {
        ["config"] => show(config::get_all().map(sorted)),
        ["config", name] => show(config::get(name)),
        ["link", name] => links::choose(name),
        ["link1", name] => links::choose_in_first_version(name),
        ["sleep", millis] => Ok(std::thread::sleep(Duration::from_millis(millis.parse()?)).show()),
        ["log", name, context, text] => {
            let levels =
                [Level::Trace, Level::Debug, Level::Info, Level::Warn, Level::Error, Level::Critical];
            let level = levels.into_iter().find(|level| script::variant(level).eq_ignore_ascii_case(name));
            Ok(log(level.ok_or("unknown level")?, context, text).show())
        }
        ["wasi-kv", store, operation @ ..] => {
            let bucket = keyvalue::store::open(store)?;
            let page = |cursor: Option<&str>| bucket.list_keys(cursor.map(|cursor| cursor.parse().unwrap()));
            script::wasi_key_value!(keyvalue, bucket, operation, page)
        }
        ["naru-kv", store, operation @ ..] => naru_key_value::execute(store, operation),
        ["blob", container, operation @ ..] => blob_store(&container.to_string(), operation),
        _ => unknown(command),
    }
}

fn blob_store(container: &String, operation: &[&str]) -> Result {
    let id = |container: &str, object: &str| ObjectId { container: container.into(), object: object.into() };
    match operation {
        ["create"] => show(blobstore::create_container(container).map(drop)),
        ["destroy"] => show(blobstore::delete_container(container)),
        ["exists"] => show(blobstore::container_exists(container)),
        ["copy", name, to, new_name] => show(blobstore::copy_object(&id(container, name), &id(to, new_name))),
        ["move", name, to, new_name] => show(blobstore::move_object(&id(container, name), &id(to, new_name))),
        _ => blob_container(&blobstore::get_container(container)?, operation),
    }
}

fn blob_container(container: &Container, operation: &[&str]) -> Result {
    let get = |name: &str, range: &[&str]| -> Result<IncomingValue> {
        let (start, end) =
            if let [start, end] = range { (start.parse()?, end.parse()?) } else { (0, u64::MAX) };
        Ok(container.get_data(&name.to_owned(), start, end)?)
    };
    match operation {
        ["info"] => Ok(container.info()?.name),
        ["clear"] => show(container.clear()),
        ["list"] => list(container),
        [verb @ ("put" | "put-early" | "put-unfinished"), name, text] => {
            let value = OutgoingValue::new_outgoing_value();
            let body = value.outgoing_value_write_body()?;
            if *verb == "put-early" {
                write(body, text)?;
                container.write_data(&name.to_string(), &value)?;
            } else {
                container.write_data(&name.to_string(), &value)?;
                write(body, text)?;
            }
            if *verb == "put-unfinished" { Ok(().show()) } else { show(OutgoingValue::finish(value)) }
        }
        ["get", name, range @ ..] => show(IncomingValue::incoming_value_consume_sync(get(name, range)?)),
        ["stream", name, range @ ..] => {
            show(read(IncomingValue::incoming_value_consume_async(get(name, range)?)?))
        }
        ["has", name] => show(container.has_object(&name.to_string())),
        ["size", name] => Ok(container.object_info(&name.to_string())?.size.show()),
        ["delete", name] => show(container.delete_object(&name.to_string())),
        ["delete", names @ ..] => show(container.delete_objects(&owned(names))),
        _ => unknown(operation),
    }
}

fn list(container: &Container) -> Result {
    let (stream, mut names) = (container.list_objects()?, Vec::new());
    loop {
        let (page, is_last) = stream.read_stream_object_names(2)?;
        names.extend(page);
        if is_last {
            return Ok(sorted(names).show());
        }
    }
}
