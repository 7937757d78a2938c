//! The entry point for `tests/fuzz`.

use std::{io::Cursor, sync::Arc};

use naru_wasm_engine::MemoryAccount;
use postgres_protocol::message::backend::Message;

use super::{
    decode,
    wire::{Wire, server_error},
};
use crate::{Reservation, transport};

/// Reads a server's messages from `input`, with a memory limit of 1 MiB. Returns the number of valid rows and errors.
pub async fn postgres_messages(input: &[u8]) -> usize {
    let account = Arc::new(MemoryAccount::new(1 << 20));
    let mut memory = Reservation::new(&account, 0).expect("it takes no memory");
    let mut wire = Wire::new(transport::buffered(Cursor::new(input.to_vec())), account);
    let (mut columns, mut count) = (Vec::new(), 0);
    while let Ok(message) = wire.receive().await {
        match message {
            Message::RowDescription(body) => {
                columns = decode::columns(&body, &mut memory).unwrap_or_default();
            }
            Message::DataRow(body) => count += usize::from(decode::row(&body, &columns, &mut memory).is_ok()),
            Message::ErrorResponse(body) => count += usize::from(server_error(&body).is_ok()),
            _ => {}
        }
    }
    count
}
