//! The uploaded files, in the blob store that all replicas share. Each is named by the id of its statement.

use anyhow::{Error, Result, anyhow};

use self::wasi::blobstore::{
    blobstore::create_container,
    container::Container,
    types::{IncomingValue, OutgoingValue},
};

spin_sdk::wit_bindgen::generate!({ runtime_path: "spin_sdk::wit_bindgen::rt", generate_all });

pub fn write(id: i64, content: &[u8]) -> Result<()> {
    let value = OutgoingValue::new_outgoing_value();
    let stream = value.outgoing_value_write_body().map_err(|()| anyhow!("the blob has no body"))?;
    container()?.write_data(&id.to_string(), &value).map_err(Error::msg)?;
    // One write accepts at most 4,096 bytes.
    for chunk in content.chunks(4096) {
        stream.blocking_write_and_flush(chunk)?;
    }
    drop(stream);
    // Only now does the file appear, whole and durable.
    OutgoingValue::finish(value).map_err(Error::msg)
}

pub fn read(id: i64) -> Result<Vec<u8>> {
    let value = container()?.get_data(&id.to_string(), 0, u64::MAX).map_err(Error::msg)?;
    IncomingValue::incoming_value_consume_sync(value).map_err(Error::msg)
}

/// It is no error if the file does not exist.
pub fn delete(id: i64) -> Result<()> {
    container()?.delete_object(&id.to_string()).map_err(Error::msg)
}

fn container() -> Result<Container> {
    // In Naru, this opens the container if it exists.
    create_container("statements").map_err(Error::msg)
}
