//! Configures wasmtime, and sizes its pool of instances.
//!
//! Each instance takes address space and memory mappings, and the kernel limits the mappings of a process
//! (`vm.max_map_count`): two per stack when the pool is created, and about four per live instance. The pool is small
//! enough to stay below that limit. Requests wait for a free instance (see `instance_pool`) instead of failing in the
//! kernel.

use serde::{Deserialize, Serialize};
use wasmtime::{
    Config, Enabled, Engine, InstanceAllocationStrategy, PoolingAllocationConfig, Strategy,
    WasmBacktraceDetails,
};

use super::{address_space::Allocation, engine_kind::EngineKind};

/// Memory mappings per instance: two for its stack, four for its memory and tables.
const MAPPINGS_PER_INSTANCE: u64 = 6;
/// The pool size of the WASI 0.3 engine. Few modules need it, but its mappings are always reserved.
const CONCURRENT_INSTANCES: u32 = 1000;
/// The pool size of the baseline engine, which is used until the optimized code is ready.
const BASELINE_INSTANCES: u32 = 200;
/// Memory mappings reserved for the two engines above, and for code, heap, threads and everything else in the
/// process.
const OTHER_MAPPINGS: u64 = (CONCURRENT_INSTANCES + BASELINE_INSTANCES) as u64 * MAPPINGS_PER_INSTANCE + 8192;
/// The largest pool. Each memory reserves more than 4 GiB of the 128 TiB of address space.
const MAX_INSTANCES: u32 = 16_000;

/// The size of the pool if no other one is configured and the kernel permits it.
const DEFAULT_INSTANCES: u32 = 12_000;

/// The smallest pool that is tried. If the kernel refuses even that, instances are allocated on demand.
const MIN_INSTANCES: u32 = 32;

/// The stack limit for wasm code in bytes, as in other runtimes.
const WASM_STACK: usize = 512 << 10;
/// The same in the engines for WASI 0.3, whose pools are small. The JavaScript interpreter sets its own limit to fit this.
const CONCURRENT_WASM_STACK: usize = 1 << 20;
/// The further bytes of a stack for host functions.
const HOST_STACK: usize = 512 << 10;

/// Memories and tables per slot of the pool. A component consists of several core instances (its module, adapters,
/// shims), usually with one memory. Those with more take several slots.
const MEMORIES_PER_SLOT: u32 = 2;
const TABLES_PER_SLOT: u32 = 4;
/// The maximum number of core instances in one component. Only their memories and tables use the pool.
const MAX_CORE_INSTANCES: u32 = 1000;

/// The bytes by which a memory that is allocated on demand can grow before it moves, and those of its guard region.
const ON_DEMAND_GROWTH: u64 = 16 << 20;
const ON_DEMAND_GUARD: u64 = 64 << 10;

/// Bytes of memory that a free slot keeps from its last instance. Clearing them is faster than returning them to the
/// kernel.
const KEEP_MEMORY: usize = 256 << 10;
const KEEP_TABLE: usize = 16 << 10;
const KEEP_STACK: usize = 32 << 10;

/// The slots of the pool that an instance with these memories and tables takes. Each memory takes one: a large pool has
/// fewer than two for each slot, and a namespace could otherwise use them up within its share.
pub fn slots(memories: u32, tables: u32) -> u32 {
    memories.max(tables.div_ceil(TABLES_PER_SLOT)).max(1)
}

/// What a compiler needs to know of an engine to make code for it.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Target {
    pub kind: EngineKind,
    /// Whether instances come from a pool, or are allocated on demand.
    pub is_pooled: bool,
}

/// The settings of an engine that decide what its code is like.
///
/// All code relies on guard pages and signals. wasmtime has its defences against Spectre only with those.
pub fn code(Target { kind, is_pooled }: Target) -> Config {
    if is_pooled { config(kind) } else { on_demand(kind) }
}

/// Creates an engine. Also returns the number of instances that it may have, which is smaller if the system grants little
/// address space (see `address_space`; also with overcommit off).
pub fn engine(kind: EngineKind, wanted: Option<u32>) -> wasmtime::Result<(Engine, Target, u32)> {
    let most = instances(kind, wanted);
    if let Allocation::Pooled { percent } = Allocation::of_process() {
        let scale = |count: u32| (count * percent).div_ceil(100);
        // The standard pool has fewer than two memories for each instance, so these are scaled on their own.
        let mut size = (scale(most), scale(memories(most)));
        loop {
            match Engine::new(&pooled(kind, size)) {
                Ok(engine) => return Ok((engine, Target { kind, is_pooled: true }, size.0)),
                Err(error) => {
                    tracing::warn!(
                        instances = size.0,
                        error = format!("{error:#}"),
                        "no capacity for a pool of that size"
                    );
                }
            }
            if size.0 <= MIN_INSTANCES {
                break;
            }
            size = (size.0 / 2, size.1 / 2);
        }
    }
    Ok((Engine::new(&on_demand(kind))?, Target { kind, is_pooled: false }, most))
}

/// The number of memories in a pool.
fn memories(instances: u32) -> u32 {
    instances.saturating_mul(MEMORIES_PER_SLOT).min(MAX_INSTANCES.max(instances))
}

/// The size of the instance pool. Logs a warning if it is smaller than `wanted`.
fn instances(kind: EngineKind, wanted: Option<u32>) -> u32 {
    let fixed = match kind {
        EngineKind::Standard => None,
        EngineKind::Concurrent => Some(CONCURRENT_INSTANCES),
        EngineKind::Baseline => Some(BASELINE_INSTANCES),
    };
    if let Some(fixed) = fixed {
        return wanted.unwrap_or(fixed).clamp(1, fixed);
    }
    let possible = possible_instances();
    if let Some(wanted) = wanted.filter(|wanted| *wanted > possible) {
        tracing::warn!(
            wanted,
            possible,
            "fewer wasm instances at once than requested: raise vm.max_map_count (sysctl) for more"
        );
    }
    wanted.unwrap_or(DEFAULT_INSTANCES).min(possible).max(1)
}

/// The largest pool that stays below the kernel's limit of memory mappings.
fn possible_instances() -> u32 {
    let (Some(limit), Some(used)) = (max_map_count(), mappings_in_use()) else { return MAX_INSTANCES };
    fitting(limit, used).min(MAX_INSTANCES)
}

fn fitting(max_map_count: u64, used: u64) -> u32 {
    let free = max_map_count.saturating_sub(used).saturating_sub(OTHER_MAPPINGS);
    u32::try_from(free / MAPPINGS_PER_INSTANCE).unwrap_or(u32::MAX)
}

fn max_map_count() -> Option<u64> {
    std::fs::read_to_string("/proc/sys/vm/max_map_count").ok()?.trim().parse().ok()
}

fn mappings_in_use() -> Option<u64> {
    Some(std::fs::read_to_string("/proc/self/maps").ok()?.lines().count() as u64)
}

fn pooled(kind: EngineKind, (instances, memories): (u32, u32)) -> Config {
    let mut pool = PoolingAllocationConfig::new();
    // wasmtime uses PAGEMAP_SCAN if the kernel has it (Linux 6.7).
    pool.total_component_instances(instances)
        .total_core_instances(instances.saturating_mul(MAX_CORE_INSTANCES))
        .max_core_instances_per_component(MAX_CORE_INSTANCES)
        .total_memories(memories)
        .total_tables(instances.saturating_mul(TABLES_PER_SLOT))
        .total_stacks(instances)
        .total_gc_heaps(instances)
        .table_elements(100_000)
        .max_core_instance_size(4 << 20)
        .max_component_instance_size(4 << 20)
        .linear_memory_keep_resident(KEEP_MEMORY)
        .table_keep_resident(KEEP_TABLE)
        .async_stack_keep_resident(KEEP_STACK)
        .pagemap_scan(Enabled::Auto);
    let mut config = code(Target { kind, is_pooled: true });
    config.allocation_strategy(InstanceAllocationStrategy::Pooling(pool));
    config
}

/// Memories that take little more address space than their size, and that move when they outgrow it.
fn on_demand(kind: EngineKind) -> Config {
    let mut config = config(kind);
    config
        .memory_reservation(0)
        .memory_reservation_for_growth(ON_DEMAND_GROWTH)
        .memory_guard_size(ON_DEMAND_GUARD)
        .gc_heap_reservation(0)
        .gc_heap_reservation_for_growth(ON_DEMAND_GROWTH)
        .gc_heap_guard_size(ON_DEMAND_GUARD);
    config
}

fn config(kind: EngineKind) -> Config {
    let wasm_stack = if kind.is_concurrent() { CONCURRENT_WASM_STACK } else { WASM_STACK };
    let mut config = Config::new();
    config
        .memory_init_cow(true)
        .epoch_interruption(true)
        .max_wasm_stack(wasm_stack)
        .async_stack_size(wasm_stack + HOST_STACK)
        .wasm_backtrace_details(WasmBacktraceDetails::Enable)
        // Only native debuggers and profilers need these tables. Releases have LLVM's unwinder, which searches those of
        // all loaded modules once for each function of a module that is unloaded.
        .native_unwind_info(false)
        .wasm_component_model(true)
        .concurrency_support(kind.is_concurrent())
        .wasm_component_model_async(kind.is_concurrent());
    if kind == EngineKind::Baseline {
        config.strategy(Strategy::Winch);
    }
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pool_stays_below_the_kernels_limit_of_mappings() {
        let possible = fitting(65_530, 500);
        assert!(possible > 7_700);
        assert!(u64::from(possible) * MAPPINGS_PER_INSTANCE + 500 + OTHER_MAPPINGS <= 65_530);
        assert_eq!(fitting(1000, 900), 0);
    }

    #[test]
    fn all_code_has_the_defences_against_spectre() {
        for kind in [EngineKind::Standard, EngineKind::Concurrent, EngineKind::Baseline] {
            for is_pooled in [false, true] {
                let engine = Engine::new(&code(Target { kind, is_pooled })).unwrap();
                assert!(engine.get_signals_based_traps(), "{kind:?}");
            }
        }
    }
}
