//! The entry point for `tests/fuzz`.

use std::sync::Arc;

use naru_wasm_engine::MemoryAccount;

use super::wire;

/// Reads packets from `input` until one is invalid, with a memory limit of 1 MiB.
pub async fn mqtt_packets(mut input: &[u8]) {
    let account = Arc::new(MemoryAccount::new(1 << 20));
    while wire::read(&mut input, &account).await.is_ok() {}
    assert_eq!(account.used(), 0);
}
