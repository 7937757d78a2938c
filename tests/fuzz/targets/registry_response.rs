//! A registry's manifest, image configuration and Spin application, a line each; and its error responses.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    use naru_oci_fallback::fuzzing;
    let mut lines = input.splitn(3, |byte| *byte == b'\n');
    let manifest = lines.next().unwrap_or_default();
    fuzzing::registry_documents(manifest, lines.next().unwrap_or_default());
    let application = String::from_utf8_lossy(lines.next().unwrap_or_default());
    let _ = naru_wasm_spin::LockedApplication::from_json(&application).map(|locked| locked.resolve(&[]));
    let response = http::Response::builder().status(401).body(manifest.to_vec()).unwrap();
    naru_fuzz::block_on(fuzzing::registry_error(response.into()));
});
