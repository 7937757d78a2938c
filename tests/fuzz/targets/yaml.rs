//! YAML request bodies: an accepted one must become valid JSON.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    if let Ok(text) = naru_apimachinery::decode::Text::of_yaml(input) {
        serde_json::from_slice::<serde::de::IgnoredAny>(&text.json).expect("valid JSON");
    }
});
