//! Layer archives: unpacking one must change nothing outside its directory.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    naru_fuzz::assert_confined(|dir| naru_oci_fallback::fuzzing::layer(naru_fuzz::archive(input), dir));
});
