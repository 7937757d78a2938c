//! Loading wasm files: errors, the cache, and concurrent loads.

use std::{fs, sync::Arc};

use naru_wasi_shim::{EngineSettings, LoadError, ModuleKind};

use crate::common::{Node, within};

/// Expects the same error when the file is imported and when it is loaded.
async fn check(wasm: &[u8], expected: &str) {
    let error = naru_wasi_shim::check(wasm).expect_err("it is refused").to_string();
    assert!(error.starts_with(expected), "{error}");
    let error = Node::new().load(wasm).await.err().expect("it is refused").to_string();
    assert!(error.starts_with(expected), "{error}");
}

async fn check_text(text: &str, expected: &str) {
    check(&wat::parse_str(text).unwrap(), expected).await;
}

#[tokio::test]
async fn files_that_cannot_run_are_refused_with_the_reason() {
    check(b"#!/bin/sh\necho hello", "not a WebAssembly file: it is a script").await;
    check_text("(module)", "the module exports neither _start, wasi:cli/run nor a wasi:http handler").await;
    check_text("(component)", "the component exports neither _start, wasi:cli/run nor a wasi:http handler")
        .await;

    check_text(
        r#"(module
            (import "env" "launch" (func))
            (import "wasi_snapshot_preview1" "proc_exit" (func (param i32)))
            (import "env" "memory" (memory 1))
            (func (export "_start")))"#,
        "the import env::memory cannot be linked",
    )
    .await;
}

/// A command for a version of `wasi:cli`, with additional definitions.
fn command(version: &str, imports: &str) -> Vec<u8> {
    let text = format!(
        r#"(component
            {imports}
            (core module $m (func (export "run") (result i32) i32.const 0))
            (core instance $i (instantiate $m))
            (func $run (result (result)) (canon lift (core func $i "run")))
            (instance $exported (export "run" (func $run)))
            (export "wasi:cli/run@{version}" (instance $exported)))"#
    );
    wat::parse_str(text).unwrap()
}

#[tokio::test]
async fn missing_imports_are_listed_and_do_not_stop_a_program() {
    let store =
        r#"(import "wasi:keyvalue/store@0.2.0" (instance (export "open" (func)) (export "close" (func))))"#;

    let others = r#"
        (import "wasi:cli/environment@0.2.0" (instance (export "fly" (func))
            (export "get-arguments" (func (result (list string))))))
        (import "wasi:cli/environment@0.9.0" (instance (export "get-arguments" (func (result (list string))))))
        (import "wasi:random/random@0.2.0" (instance (export "get-random-u64" (func (result u64)))))
        (import "acme:rockets/launch" (instance (export "rocket" (type (sub resource)))))
        (import "fire" (func))"#;
    let wasm = command("0.2.0", &format!("{store}{others}"));
    let expected = "imports wasi:keyvalue/store@0.2.0, wasi:cli/environment@0.2.0#fly, wasi:cli/environment@0.9.0, \
                    acme:rockets/launch and fire, which this runtime does not provide";
    let missing = naru_wasi_shim::check(&wasm).unwrap().missing.unwrap().to_string();
    assert!(missing.starts_with(expected), "{missing}");
    let node = Node::new();
    let (container, log) = node.start(node.load(&wasm).await.unwrap(), |_| {}).await;
    assert_eq!(within(container.wait()).await.code, 0);
    assert_eq!(log.text().matches("event MissingImports").count(), 1, "{}", log.text());
}

#[tokio::test]
async fn calling_a_missing_import_is_a_trap_that_names_it() {
    let text = r#"(module (import "env" "aim" (func)) (import "env" "aim" (func)) (func (export "_start") (call 1)))"#;
    let (status, log) = Node::new().run(text, |_| {}).await;
    assert_eq!(status.code, 134);
    assert!(status.message.starts_with("the guest called env::aim, which"), "{}", status.message);
    assert!(log.contains("imports env::aim, which"), "{log}");
}

#[tokio::test]
async fn an_import_with_another_signature_traps_only_when_it_is_called() {
    let module = |body: &str| {
        format!(
            r#"(module
                (import "wasi_snapshot_preview1" "sock_accept" (func $accept (param i32 i32) (result i32)))
                (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
                (func (export "_start") {body} (call $exit (i32.const 200))))"#
        )
    };
    let node = Node::new();
    assert_eq!(node.run(&module(""), |_| {}).await.0.code, 200);
    let (status, _) = node.run(&module("(drop (call $accept (i32.const 0) (i32.const 0)))"), |_| {}).await;
    assert_eq!(status.code, 134);
    assert!(status.message.contains("sock_accept with another signature"), "{}", status.message);
}

#[tokio::test]
async fn a_release_candidate_is_linked_where_its_functions_are_those_of_the_final_version() {
    let arguments = |result: &str| {
        let import = format!(
            r#"(import "wasi:cli/environment@0.2.0-rc-2023-12-05"
                (instance (export "get-arguments" (func (result {result})))))"#
        );
        command("0.2.0-rc-2023-12-05", &import)
    };
    let node = Node::new();
    let wasm = arguments("(list string)");
    naru_wasi_shim::check(&wasm).unwrap();
    let module = node.load(&wasm).await.unwrap();
    assert_eq!(module.kind(), ModuleKind::Command02);
    let (container, log) = node.start(module, |_| {}).await;
    assert_eq!(within(container.wait()).await.code, 0, "{}", log.text());
    check(
        &arguments("string"),
        "the import wasi:cli/environment@0.2.0-rc-2023-12-05#get-arguments cannot be linked: it has another type",
    )
    .await;
}

#[tokio::test]
async fn a_file_cut_off_anywhere_is_refused_and_never_panics() {
    let whole = wat::parse_str(
        r#"(module
            (import "wasi_snapshot_preview1" "proc_exit" (func (param i32)))
            (memory (export "memory") 1)
            (func (export "_start") (call 0 (i32.const 3))))"#,
    )
    .unwrap();
    let node = Node::new();
    for length in 0..whole.len() {
        let error = node.load(&whole[..length]).await.err();
        assert!(error.is_some(), "{length} bytes of {}", whole.len());
    }
    assert_eq!(node.load(&whole).await.unwrap().kind(), ModuleKind::Preview1Command);
}

#[tokio::test]
async fn a_file_that_is_not_there_is_named() {
    let error =
        Node::new().engine.load("/nowhere/hello.wasm".as_ref(), "sha256:00", "default").await.err().unwrap();
    assert!(
        matches!(&error, LoadError::Io { .. }) && error.to_string().contains("/nowhere/hello.wasm"),
        "{error}"
    );
}

const EXITS_3: &str = r#"(module
    (import "wasi_snapshot_preview1" "proc_exit" (func (param i32)))
    (memory (export "memory") 1)
    (func (export "_start") (call 0 (i32.const 3))))"#;

#[tokio::test]
async fn concurrent_loads_of_one_digest_give_the_same_module() {
    let node = Node::new();
    let path = node.dir.path().join("a.wasm");
    fs::write(&path, wat::parse_str(EXITS_3).unwrap()).unwrap();
    let loads = (0..16).map(|_| node.engine.load(&path, "sha256:a", "default"));
    let modules: Vec<_> = futures::future::join_all(loads).await.into_iter().map(Result::unwrap).collect();
    assert!(modules.iter().all(|module| Arc::ptr_eq(module, &modules[0])));
}

#[tokio::test]
async fn a_damaged_cache_is_compiled_again() {
    let node = Node::new();
    let (wasm, cache) = (node.dir.path().join("a.wasm"), node.dir.path().join("cache"));
    fs::write(&wasm, wat::parse_str(EXITS_3).unwrap()).unwrap();
    drop(node.engine.load(&wasm, "sha256:a", "default").await.unwrap());
    let entry = |ending: &str| {
        let mut files = fs::read_dir(&cache).unwrap().map(|file| file.unwrap().path());
        files.find(|path| path.extension().is_some_and(|extension| extension == ending)).unwrap()
    };
    let intact = fs::read(entry("cwasm")).unwrap();
    let mut flipped = intact.clone();
    flipped[intact.len() / 2] ^= 0xff;
    for damaged in [&flipped[..], &intact[..intact.len() / 2], b"", b"\x7fELF nonsense"] {
        // Replace the file instead of changing it, because the first engine may still have it mapped.
        let code = entry("cwasm");
        fs::remove_file(&code).unwrap();
        fs::write(&code, damaged).unwrap();
        // A new engine, as after a restart of the runtime.
        let engine = naru_wasi_shim::engine(EngineSettings {
            cache_dir: cache.clone(),
            max_instances: Some(4),
            harden: false,
            compiler: None,
        })
        .unwrap();
        let module = engine.load(&wasm, "sha256:a", "default").await.unwrap();
        let restarted = Node { engine, dir: tempfile::tempdir().unwrap() };
        let (container, _) = restarted.start(module, |_| {}).await;
        assert_eq!(within(container.wait()).await.code, 3);
    }
}

/// A command with `count` instances of a module with one memory.
fn with_memories(count: usize) -> Vec<u8> {
    let instances = "(core instance (instantiate $memory))".repeat(count);
    command("0.2.0", &format!(r"(core module $memory (memory 1)) {instances}"))
}

#[tokio::test]
async fn a_component_with_more_memories_than_a_container_may_have_is_refused() {
    let node = Node::with_instances(16);
    let error = node.load(&with_memories(5)).await.err().expect("it is refused").to_string();
    assert!(error.contains("5 slots of the instance pool") && error.contains("may use 4"), "{error}");
    let module = node.load(&with_memories(4)).await.unwrap();
    let (container, _) = node.start(module, |_| {}).await;
    assert_eq!(within(container.wait()).await.code, 0);
}

#[tokio::test]
async fn an_instance_has_few_memories_also_in_a_large_pool() {
    let node = Node::with_instances(200);
    let error = node.load(&with_memories(33)).await.err().expect("it is refused").to_string();
    assert!(error.contains("may use 32"), "{error}");
}

#[tokio::test]
async fn a_file_that_would_take_too_long_to_compile_is_refused() {
    // A module with 600,000 functions without instructions.
    const FUNCTIONS: usize = 600_000;
    let leb = |mut number: usize| {
        let mut bytes = Vec::new();
        while number >= 0x80 {
            bytes.push(number as u8 | 0x80);
            number >>= 7;
        }
        bytes.push(number as u8);
        bytes
    };
    let section = |id: u8, count: usize, items: Vec<u8>| {
        let body = [leb(count), items].concat();
        [vec![id], leb(body.len()), body].concat()
    };
    let wasm = [
        b"\0asm\x01\0\0\0".to_vec(),
        section(1, 1, vec![0x60, 0, 0]),
        section(3, FUNCTIONS, vec![0; FUNCTIONS]),
        section(7, 1, b"\x06_start\0\0".to_vec()),
        section(10, FUNCTIONS, [2, 0, 0x0b].repeat(FUNCTIONS)),
    ];
    let expected = "the WebAssembly file is too large to run here: it has 600000 functions, and";
    check(&wasm.concat(), expected).await;
}
