// The compatibility date and flags of an application on workerd:
// https://developers.cloudflare.com/workers/configuration/compatibility-flags/

/** For a project without a date. Raising it would change how such projects behave. */
const DEFAULT_DATE = "2027-01-01";
const NODE_MODULES = `child_process cluster console dgram domain fs http2 inspector os perf_hooks punycode readline repl sqlite
  stream_wrap trace_events tty v8 vm wasi worker_threads`.split(/\s+/);

/**
 * The flags that an application gets on any date, because the interpreter has their features, or wrangler would add them as
 * polyfills. Each has the flag that declines it, and the date from which it is the default.
 */
const ADDED_FLAGS = [
  ["nodejs_compat", "no_nodejs_compat", "2026-08-04"],
  ["nodejs_compat_v2", "no_nodejs_compat_v2", "2024-09-23"],
  ["nodejs_compat_populate_process_env", "nodejs_compat_do_not_populate_process_env", "2025-04-01"],
  ["enable_nodejs_http_modules", "disable_nodejs_http_modules", "2025-08-15"],
  ["enable_nodejs_http_server_modules", "disable_nodejs_http_server_modules", "2025-09-01"],
  ...NODE_MODULES.map((name) => [`enable_nodejs_${name}_module`, `disable_nodejs_${name}_module`, "2026-03-17"]),
  ["queues_json_messages", "no_queues_json_messages", "2024-03-18"],
];

/**
 * As in wrangler, a date that this workerd does not know yet becomes its newest.
 * @param {import("./types.js").AdapterConfig} config
 * @param {string} newestDate
 * @returns {{ compatibilityDate: string, compatibilityFlags: string[] }}
 */
export function compatibility({ compatibilityDate, compatibilityFlags, bindings }, newestDate) {
  const [date] = [compatibilityDate ?? DEFAULT_DATE, newestDate].sort();
  // workerd's binding for rate limits is called by RPC.
  const rpc = bindings.some(({ rate }) => rate) ? [["rpc", "no_rpc", "2024-04-03"]] : [];
  const added = [...ADDED_FLAGS, ...rpc].filter(([, off, since]) => date < since && !compatibilityFlags.includes(off));
  // workerd warns of a flag that its date implies, and most projects have this one.
  const own = compatibilityFlags.filter((flag) => flag !== "nodejs_compat");
  return { compatibilityDate: date, compatibilityFlags: [...new Set([...own, ...added.map(([on]) => on)])] };
}
