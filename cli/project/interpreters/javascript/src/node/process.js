// The global `process`. It has no version of Node.js, so that packages choose their code for the web.

import { unsupported } from "../unsupported.js";
import { writeError, writeOutput } from "../web/console.js";

function hrtime([seconds, nanoseconds] = [0, 0]) {
  const elapsed = hrtime.bigint() - BigInt(seconds) * 1_000_000_000n - BigInt(nanoseconds);
  return [Number(elapsed / 1_000_000_000n), Number(elapsed % 1_000_000_000n)];
}

hrtime.bigint = () => BigInt(Math.round(performance.now() * 1e6));

export const process = {
  env: {},
  argv: [],
  platform: "wasi",
  arch: "wasm32",
  version: "",
  versions: {},
  stdout: { write: writeOutput, isTTY: false },
  stderr: { write: writeError, isTTY: false },
  cwd: () => "/",
  hrtime,
  uptime: () => performance.now() / 1000,
  nextTick: (callback, ...args) => queueMicrotask(() => callback(...args)),
  emitWarning: (warning) => console.warn(warning),
};

// No signal or other event of a process reaches an instance.
for (const method of ["on", "once", "off", "addListener", "removeListener"]) process[method] = () => process;

for (const method of ["exit", "kill", "chdir", "memoryUsage", "cpuUsage"]) {
  process[method] = () => {
    throw unsupported(`process.${method}`);
  };
}

// Packages read these while they load.
Object.assign(globalThis, { global: globalThis, process });
