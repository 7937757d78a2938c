//! CEL expressions: parsing, type checking, cost estimation and evaluation.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    use naru_cel::{Budget, Program, Type, Value};
    let source = String::from_utf8_lossy(input);
    let Ok(program) = Program::compile_patch(&source, &[("self", Type::Dyn)]) else { return };
    let object = serde_json::json!({ "name": "web", "count": 3, "ports": [80, 443], "labels": { "a": "1" } });
    program.estimated_cost(&[]);
    let _ = program
        .evaluate(vec![Value::from_json(&object)], &mut Budget::new(10_000))
        .map(|value| value.to_json());
});
