//! A NATS server's frames.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    naru_fuzz::block_on(naru_wasm_databases::nats_frames(input));
});
