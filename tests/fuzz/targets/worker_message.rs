//! The messages of a worker process to the runtime.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    naru_worker_protocol::fuzzing::worker_message(input);
});
