//! Requests and responses of the data store.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    naru_data_client::fuzzing::data_message(input);
});
