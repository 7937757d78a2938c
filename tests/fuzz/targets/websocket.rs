//! The frames of a WebSocket.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    naru_wasm_triggers::websocket_frames(input);
});
