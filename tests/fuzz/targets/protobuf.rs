//! Protobuf request bodies, and encoding the objects in them again.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    if let Ok(object) = naru_apimachinery::protobuf::to_json(input) {
        let _ = naru_apimachinery::protobuf::object(object.to_string().as_bytes());
    }
});
