// Turns on QuickJS's check of its stack, so that a deep recursion throws a `RangeError` instead of trapping.
//
// The engine has the check, but sets the limit to 0 on WASI, and exports no function that changes it. So the limit is
// written into the snapshot of its memory.

/**
 * The limit of the stack in linear memory, in bytes. A call takes up to four times as much of the native stack, which
 * must not run out first: see `CONCURRENT_WASM_STACK` of the runtime.
 */
const STACK_BYTES = 240 << 10;

/**
 * The fields of `JSRuntime`, of 32 bits each: the two equal links of the empty `tmp_obj_list`, `gc_phase`,
 * `malloc_gc_threshold`, `stack_size`, `stack_top` (just below 1 MiB), `stack_limit`, and an unset `current_exception`.
 * A lookbehind is matched from right to left, so the reference stands before its group.
 */
const FIELDS = /(?<=\1(.{4})\0{4}.{4}\0{4})..\x0f\0{9}\x04/gs;

/** Changes the bytes of `component`. */
export function limitStack(component) {
  const matches = [...component.toString("latin1").matchAll(FIELDS)];
  if (matches.length !== 1) throw new Error(`the snapshot has ${matches.length} candidates for the stack limit`);
  const [{ index }] = matches;
  component.writeUInt32LE(component.readUInt32LE(index) - STACK_BYTES, index + 4);
}
