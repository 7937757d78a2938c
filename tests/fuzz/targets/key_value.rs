//! Requests and responses of the key-value store.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    naru_keyvalue_client::fuzzing::key_value_message(input);
});
