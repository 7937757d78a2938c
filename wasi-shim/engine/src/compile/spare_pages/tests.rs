use std::sync::Arc;

use wasmtime::{Engine, Instance, Module, Store};

use super::*;
use crate::limits::{MemoryAccount, MemoryMeter, OutOfMemory};

const PAGE: u64 = 1 << 16;
const FUNCTIONS: &str = r#"
    (func (export "grow") (param i32) (result i32) (memory.grow (local.get 0)))
    (func (export "size") (param i32) (result i32) (memory.size))
    (func (export "load") (param i32) (result i32) (i32.load8_u (local.get 0)))"#;

struct Running {
    store: Store<MemoryMeter>,
    instance: Instance,
    account: Arc<MemoryAccount>,
}

impl Running {
    /// The module as it is, and with spare pages.
    fn both(items: &str, limit_pages: u64) -> [Self; 2] {
        let wasm = wat::parse_str(format!("(module {items} {FUNCTIONS})")).unwrap();
        let rewritten = CoreModule::parse(&wasm).unwrap().with_spare_pages().unwrap().unwrap();
        [wasm, rewritten].map(|wasm| {
            let (engine, account) = (Engine::default(), Arc::new(MemoryAccount::new(limit_pages * PAGE)));
            let mut store = Store::new(&engine, MemoryMeter::new(account.clone()));
            store.limiter(|meter| meter);
            let instance =
                Instance::new(&mut store, &Module::from_binary(&engine, &wasm).unwrap(), &[]).unwrap();
            Self { store, instance, account }
        })
    }

    fn call(&mut self, name: &str, argument: i32) -> wasmtime::Result<i32> {
        self.instance.get_typed_func(&mut self.store, name)?.call(&mut self.store, argument)
    }

    /// The result of growing, the size afterwards, and the bytes that the limit counts.
    fn grow(&mut self, delta: i32) -> (i32, i32, u64) {
        (self.call("grow", delta).unwrap(), self.call("size", 0).unwrap(), self.account.used())
    }
}

#[test]
fn a_guest_and_its_limit_see_the_same_sizes_as_without_spare_pages() {
    let memories =
        ["(memory 0)", "(rec (type (func)) (type (func))) (memory 2) (global (mut i32) (i32.const 7))"];
    for items in memories {
        for deltas in [[0, 1, 7, 0, 1, 20], [3, 9, 1, -1, 70_000, 1], [-1, (1 << 20) + 1, 2, 70_000, 6, 2]] {
            let [mut exact, mut spare] = Running::both(items, 100);
            for delta in deltas {
                assert_eq!(spare.grow(delta), exact.grow(delta), "{items}: {delta} of {deltas:?}");
            }
        }
    }
}

#[test]
fn a_limit_holds_within_the_spare_pages() {
    for mut running in Running::both("(memory 2)", 4) {
        assert_eq!(running.grow(2), (2, 4, 4 * PAGE));
        assert!(running.call("grow", 1).unwrap_err().is::<OutOfMemory>());
    }
}

#[test]
fn only_growth_beyond_the_spare_pages_moves_the_end_of_the_memory() {
    let [_, mut running] = Running::both("(memory 2)", 100);
    for (delta, end) in [(0, 10), (3, 10), (5, 10), (2, 12)] {
        running.grow(delta);
        assert_eq!(running.call("load", (end << 16) - 1).unwrap(), 0);
        assert!(running.call("load", end << 16).is_err());
    }
}

/// Whether the pass changes a component with these items and this export. The result must be valid.
fn is_changed(items: &str, export: &str) -> bool {
    let text = format!(r#"(component {items} (instance $empty) (export "{export}" (instance $empty)))"#);
    let binary = Binary::new(wat::parse_str(text).unwrap()).unwrap();
    add(&binary).is_some_and(|rewritten| {
        rewritten.validate().unwrap();
        rewritten.wasm() != binary.wasm()
    })
}

#[test]
fn what_the_pass_cannot_prove_right_stays_as_it_is() {
    let grows = "(func (drop (memory.grow (i32.const 1))))";
    let module = |items: &str| format!("(core module {items} {grows})");
    let main = module("(memory 1)");
    let importer = |code: &str| format!(r#"(core module (import "env" "memory" (memory 0)) {code})"#);
    for (items, expected) in [
        (main.clone(), true),
        (format!("(component {main})"), true),
        (format!("{main} {}", importer("(func (drop (i32.load (i32.const 0))))")), true),
        (format!("{main} {}", importer(grows)), false),
        (format!("{main} (component {})", importer("(func (drop (memory.size)))")), false),
        ("(core module (memory 1) (func (drop (memory.size))))".into(), false),
        ("(core module (memory i64 1) (func (drop (memory.grow (i64.const 1)))))".into(), false),
        (module("(memory 1 4)"), false),
        (module("(memory 1 40 shared)"), false),
        (module("(memory 1) (memory 1)"), false),
        (module("(memory 65530)"), false),
        (module(r#"(memory 1) (@custom ".debug_line" "")"#), false),
        (module("(memory 1) (func (drop (global.get 0)))"), false),
    ] {
        assert_eq!(is_changed(&items, "wasi:http/incoming-handler@0.2.0"), expected, "{items}");
    }
    assert!(!is_changed(&main, "wasi:cli/run@0.2.0"));
}
