//! JSON request bodies: our reader must agree with serde_json.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    naru_apimachinery::fuzzing::json_body(input);
});
