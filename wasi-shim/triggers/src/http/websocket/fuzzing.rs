//! The entry point for `tests/fuzz`.

use std::sync::Arc;

use naru_wasm_engine::MemoryAccount;
use tokio_tungstenite::tungstenite::protocol::Role;

use super::{budget::BufferBudget, decoder::Decoder, fault::SocketFault};

const MAX_MESSAGE: usize = 3000;

/// Decodes `input` as a client's frames and as a guest's. Its first byte chooses the size of the reads.
pub fn websocket_frames(input: &[u8]) {
    let Some((size, frames)) = input.split_first() else { return };
    let account = Arc::new(MemoryAccount::new(32 << 10));
    for role in [Role::Server, Role::Client] {
        let mut decoder = Decoder::new(role, BufferBudget::new(account.clone()).charge(), Some(MAX_MESSAGE));
        let _ = frames.chunks(usize::from(*size) + 1).try_for_each(|bytes| decode(&mut decoder, bytes));
    }
    assert_eq!(account.used(), 0);
}

fn decode(decoder: &mut Decoder, bytes: &[u8]) -> Result<(), SocketFault> {
    decoder.feed(bytes)?;
    while let Some(frame) = decoder.next_frame()? {
        assert!(decoder.decode(frame)?.is_none_or(|message| message.len() <= MAX_MESSAGE));
    }
    Ok(())
}
