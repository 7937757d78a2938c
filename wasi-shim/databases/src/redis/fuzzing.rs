//! The entry point for `tests/fuzz`.

use std::{io::Cursor, sync::Arc};

use naru_wasm_engine::MemoryAccount;

use super::resp::ReplyReader;
use crate::{Reservation, transport};

/// Reads a reply from `input`, with a memory limit of 1 MiB. Returns whether it is valid.
pub async fn redis_reply(input: &[u8]) -> bool {
    let (account, mut transport) =
        (Arc::new(MemoryAccount::new(1 << 20)), transport::buffered(Cursor::new(input.to_vec())));
    let memory = Reservation::new(&account, 0).expect("it takes no memory");
    let mut reader = ReplyReader { transport: &mut transport, memory, error: None };
    reader.values(1, 0).await.is_ok()
}
