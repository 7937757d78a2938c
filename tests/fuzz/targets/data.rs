//! Requests, responses and stored pages of the data store.

#![no_main]

use naru_data_client::{
    databases::{PAGE_BYTES, Page},
    fuzzing, page,
};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzzing::data_message(input);
    let _ = page::decode(&Page { number: 1, data: input.to_vec().into() }, &mut [0; PAGE_BYTES]);
});
