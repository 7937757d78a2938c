//! The frames of a worker's HTTP requests and responses.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    naru_worker_protocol::fuzzing::bridge_frames(input);
});
