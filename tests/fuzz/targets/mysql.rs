//! A MySQL server's packets, from its greeting to the rows of a result.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    naru_fuzz::block_on(naru_wasm_databases::mysql_packets(input));
});
