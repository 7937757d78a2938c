//! A PostgreSQL server's messages, and the values in its rows.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    naru_fuzz::block_on(naru_wasm_databases::postgres_messages(input));
});
