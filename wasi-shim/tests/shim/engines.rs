//! Services on the engines: isolation between instances, and the move from baseline code to optimized code.

use std::{fs, sync::Arc, time::Duration};

use naru_wasi_shim::{Container, EngineSettings, Reuse};

use crate::{
    common::{Node, get, within},
    guest::guest,
};

const FILLED: usize = 8 << 20;

fn node(harden: bool, max_instances: u32) -> Node {
    let dir = tempfile::tempdir().unwrap();
    let cache_dir = dir.path().join("cache");
    let settings = EngineSettings { cache_dir, max_instances: Some(max_instances), harden, compiler: None };
    Node { engine: naru_wasi_shim::engine(settings).unwrap(), dir }
}

/// The number of engines for which a module was compiled.
fn engine_count(node: &Node) -> usize {
    let files = fs::read_dir(node.dir.path().join("cache")).unwrap();
    files.filter(|file| file.as_ref().unwrap().path().extension().is_some_and(|end| end == "cwasm")).count()
}

/// A trap causes a 500 response and is written to the log, and the next request is served.
async fn check_trap(path: &str, expected: &str) {
    for harden in [false, true] {
        let node = node(harden, 4);
        let (container, log) = node.start(node.guest("service02").await, |_| {}).await;
        assert_eq!(get(&container, path).await.0, 500, "{path}");
        assert!(log.text().contains(expected), "{path}: {}", log.text());
        assert_eq!(get(&container, "/").await, (200, "hello".into()));
    }
}

#[tokio::test]
async fn an_address_outside_of_the_memory_is_a_trap() {
    for address in [64 << 20, 1_usize << 31, u32::MAX as usize] {
        check_trap(&format!("/read/{address}"), "out of bounds memory access").await;
    }
}

#[tokio::test]
async fn a_function_that_is_not_there_is_a_trap() {
    check_trap("/call/0", "uninitialized element").await;
    check_trap("/call/4294967295", "out of bounds table access").await;
}

#[tokio::test]
async fn recursion_without_end_is_a_trap() {
    check_trap("/recurse", "call stack exhausted").await;
}

async fn number(container: &Container, path: &str) -> usize {
    let (status, text) = get(container, path).await;
    assert_eq!(status, 200, "{path}");
    text.parse().unwrap()
}

#[tokio::test]
async fn a_new_instance_cannot_read_memory_of_the_previous_one() {
    for harden in [false, true] {
        // With a single slot, both instances use the same memory.
        let node = node(harden, 1);
        let (container, log) = node.start(node.guest("service02").await, |_| {}).await;
        for _ in 0..3 {
            let size = number(&container, &format!("/fill/{FILLED}")).await;
            assert!(size > FILLED);
            for address in [FILLED / 2, size - 1] {
                assert_eq!(get(&container, &format!("/read/{address}")).await.0, 500);
            }
            assert_eq!(number(&container, &format!("/grow/{FILLED}")).await, 0);
        }
        assert_eq!(log.text().matches("out of bounds memory access").count(), 6, "{}", log.text());
    }
}

#[tokio::test]
async fn only_a_hardened_guest_traps_just_beyond_its_end_even_if_the_cache_has_other_code() {
    let mut node = node(false, 1);
    for (harden, status) in [(false, 200), (true, 500)] {
        let cache_dir = node.dir.path().join("cache");
        let settings = EngineSettings { cache_dir, max_instances: Some(1), harden, compiler: None };
        node.engine = naru_wasi_shim::engine(settings).unwrap();
        let (container, _) = node.start(node.guest("service02").await, |_| {}).await;
        let size = number(&container, "/fill/1").await;
        assert_eq!(get(&container, &format!("/read/{}", size + (64 << 10))).await.0, status);
    }
}

/// A guest as large as one that embeds an interpreter.
fn large(name: &str) -> Vec<u8> {
    let mut wasm = fs::read(guest(name)).unwrap();
    const SIZE: u32 = (2 << 20) + 2;
    // A custom section: its length, and a name with one letter.
    wasm.push(0);
    let mut rest = SIZE;
    while rest >= 0x80 {
        wasm.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    wasm.extend([rest as u8, 1, b'x']);
    wasm.resize(wasm.len() + SIZE as usize - 2, 0);
    wasm
}

#[tokio::test]
async fn a_large_service_starts_with_baseline_code_and_moves_to_optimized_code() {
    let kept = Reuse::Instances { max_requests: u32::MAX };
    for (name, reuse) in [("service02", kept), ("service03", Reuse::Never)] {
        let node = node(false, 4);
        let path = node.dir.path().join("large.wasm");
        fs::write(&path, large(name)).unwrap();
        let load = || node.engine.load(&path, "sha256:l", "default");
        let hasty = load().await.unwrap();
        assert_eq!(engine_count(&node), 1, "{name}");
        let (container, _) = node.start(hasty.clone(), |spec| spec.reuse = reuse).await;
        assert_eq!(get(&container, "/").await.0, 200, "{name}");
        let better = within(async {
            loop {
                let module = load().await.unwrap();
                if !Arc::ptr_eq(&hasty, &module) {
                    break module;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        })
        .await;
        assert_eq!(get(&container, "/").await.0, 200, "{name}");
        let (container, _) = node.start(better, |spec| spec.reuse = reuse).await;
        assert_eq!(get(&container, "/").await.0, 200, "{name}");
        assert_eq!(engine_count(&node), 2, "{name}");
    }
}
