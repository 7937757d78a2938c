//! The entry point for `tests/fuzz`.

use k8s_openapi::api::core::v1::Pod;
use naru_model::json;
use serde_json::Value;

use crate::json_text;

/// Scans `input` as a request's body, and decodes it. Returns whether it is a pod.
///
/// # Panics
/// If our reader and serde_json disagree, or if our writer produces invalid JSON.
pub fn json_body(input: &[u8]) -> bool {
    let value = json::from_slice::<Value>(input).ok();
    assert_eq!(value, serde_json::from_slice::<Value>(input).ok());
    if let Some(value) = value {
        let written = json::to_vec(&value).expect("a value can be written");
        serde_json::from_slice::<serde::de::IgnoredAny>(&written).expect("valid JSON");
    }
    let mut unknown = Vec::new();
    let pod = json::from_slice_reporting::<Pod>(input, &mut |path| unknown.push(path));
    json_text::inspect_text(input, false);
    json_text::field_problems(input, &unknown);
    pod.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_json_is_read_as_serde_json_reads_it() {
        let valid = r#"{"kind":"Pod","metadata":{"name":"é\u00e9\n","labels":{"a":"","a":"b"}},"x":[-1.5e3,true,null],
            "spec":{"priority":10,"containers":[{"name":"c","resources":{"limits":{"cpu":2}}}]}}"#;
        assert!(json_body(valid.as_bytes()));
        for input in naru_test_needs::mutations(valid.as_bytes()) {
            json_body(&input);
        }
    }
}
