//! Requests and responses between members.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    naru_store::fuzzing::raft_message(input);
});
