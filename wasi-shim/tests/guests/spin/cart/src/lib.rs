//! The benchmarks' guest that does real work: it parses JSON, reads a key, and grows its memory.

use std::hint::black_box;

use serde_json::Value;
use spin_sdk::http::{Request, Response};

use self::wasi::keyvalue::store;

// `wasmtime serve` has this draft of the interface, and none of Spin's.
spin_sdk::wit_bindgen::generate!({
    runtime_path: "spin_sdk::wit_bindgen::rt",
    inline: "package wasi:keyvalue@0.2.0-draft;
        interface store {
            variant error { no-such-store, access-denied, other(string) }
            resource bucket { get: func(key: string) -> result<option<list<u8>>, error>; }
            open: func(identifier: string) -> result<bucket, error>;
        }
        world cart { import store; }",
});

const ITEM: &str = r#"{"name": "tea and cake", "price": 4.25, "count": 3, "tags": ["new", "gift"]}"#;
const ITEMS: usize = 20;
const WORKING_BYTES: usize = 256 << 10;

/// Panics on any error, so that the benchmark gets a 500 and stops.
#[spin_sdk::http_component]
fn handle(_: Request) -> Response {
    let items: Vec<Value> = serde_json::from_str(&format!("[{}]", [ITEM; ITEMS].join(","))).unwrap();
    let total: f64 = items.iter().filter_map(|item| Some(item["price"].as_f64()? * item["count"].as_f64()?)).sum();
    // The store of `wasmtime serve` has no name.
    let prices = store::open("default").or_else(|_| store::open("")).unwrap();
    let discount = prices.get("discount").unwrap().unwrap_or_default();
    black_box(vec![1_u8; WORKING_BYTES]);
    Response::new(200, format!("Hello, that is {total} with a discount of {}", String::from_utf8_lossy(&discount)))
}
