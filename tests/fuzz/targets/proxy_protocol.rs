//! PROXY protocol headers of both versions.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    naru_fuzz::block_on(naru_gateway::fuzzing::proxy_header(input));
});
