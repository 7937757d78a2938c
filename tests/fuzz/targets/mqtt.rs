//! An MQTT broker's packets.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    naru_fuzz::block_on(naru_wasm_databases::mqtt_packets(input));
});
