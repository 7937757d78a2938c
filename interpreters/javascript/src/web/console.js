// `console`, on the container's standard output and error.

import { format, inspect } from "node-inspect-extracted";
import stderr from "wasi:cli/stderr@0.2.12";
import stdout from "wasi:cli/stdout@0.2.12";
import { encodeUtf8, view } from "../bytes.js";
import { withSourceLines } from "../stack-trace.js";

/** The limit of `blocking-write-and-flush`. */
const MAX_WRITE_BYTES = 4096;

function writer(open) {
  let stream;
  return (data) => {
    stream ??= open();
    const bytes = typeof data === "string" ? encodeUtf8(data) : view(data);
    for (let offset = 0; offset < bytes.length; offset += MAX_WRITE_BYTES) {
      const isWhole = bytes.length <= MAX_WRITE_BYTES;
      stream.blockingWriteAndFlush(isWhole ? bytes : bytes.subarray(offset, offset + MAX_WRITE_BYTES));
    }
    return true;
  };
}

export const writeOutput = writer(() => stdout.getStdout());
export const writeError = writer(() => stderr.getStderr());

function describe(value) {
  if (!(value instanceof Error)) return value;
  const cause = value.cause instanceof Error && value.cause !== value ? `\ncaused by ${value.cause}` : "";
  // The stack's own first line may be outdated, and that of a `DOMException` has none.
  const frames = String(value.stack).match(/^ {4}at .*/gm) ?? [];
  return [value, ...frames.map(withSourceLines)].join("\n") + cause;
}

const line = (values) =>
  `${values.length === 1 && typeof values[0] === "string" ? values[0] : format(...values.map(describe))}\n`;
const log = (...values) => void writeOutput(line(values));
const error = (...values) => void writeError(line(values));

/** Never throws, because the engine traps if a job does. */
export function reportError(thrown) {
  try {
    error("Uncaught", thrown);
  } catch {
    error("Uncaught exception that cannot be printed");
  }
}

const counts = new Map();
const starts = new Map();
const timeLog = (label = "default") => log(`${label}: ${(performance.now() - starts.get(label)).toFixed(3)}ms`);

export const console = {
  log,
  info: log,
  debug: log,
  table: log,
  group: log,
  groupCollapsed: log,
  dirxml: log,
  groupEnd() {},
  clear() {},
  profile() {},
  profileEnd() {},
  timeStamp() {},
  warn: error,
  error,
  dir: (value, options) => log(inspect(value, options)),
  trace: (...values) => error(`Trace: ${line(values)}${withSourceLines(new Error().stack)}`),
  assert: (condition, ...values) => void (condition || error("Assertion failed:", ...values)),
  count: (label = "default") => log(`${label}: ${counts.set(label, (counts.get(label) ?? 0) + 1).get(label)}`),
  countReset: (label = "default") => void counts.delete(label),
  time: (label = "default") => void starts.set(label, performance.now()),
  timeLog,
  timeEnd(label = "default") {
    timeLog(label);
    starts.delete(label);
  },
};
