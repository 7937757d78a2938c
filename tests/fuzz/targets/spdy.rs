//! A client's side of a SPDY connection.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    naru_fuzz::block_on(naru_streaming::fuzzing::spdy_connection(input));
});
