// Timers, on one call to the host's clock. They run only while a request is in flight, so that an interval does not
// keep an idle instance busy.

import clock from "wasi:clocks/monotonic-clock@0.3.0";
import { bindContext } from "./context.js";
import { currentTask, hostCall } from "./tasks.js";
import { reportError } from "./web/console.js";

/** Bounds the time for which a task outlives its request, if another task could not cancel its wait. */
const MAX_WAIT_MS = 1000;

const timers = new Map();
let lastId = 0;
let requestsInFlight = 0;
/** The pending call to the clock. */
let wait;
let origin;

export const performance = {
  timeOrigin: 0,
  now: () => Number(clock.now() - origin) / 1e6,
};

export function startClock() {
  origin = clock.now();
  performance.timeOrigin = Date.now();
}

export function beginRequest() {
  requestsInFlight++;
  if (timers.size > 0) wakeAt(earliest().due);
}

export function endRequest() {
  if (--requestsInFlight === 0) cancelWait();
}

function earliest() {
  let first;
  for (const timer of timers.values()) if (!first || timer.due < first.due) first = timer;
  return first;
}

function cancelWait() {
  if (wait && wait.task === currentTask()) wait.call.cancel?.();
  wait = undefined;
}

function wakeAt(due) {
  if (requestsInFlight === 0 || wait?.due <= due) return;
  cancelWait();
  const now = performance.now();
  const delay = Math.min(Math.max(due - now, 0), MAX_WAIT_MS);
  // A wait of zero would complete at once, and a loop of timers would keep the host's events from arriving.
  const call = hostCall(clock.waitFor(BigInt(Math.ceil(delay * 1e6) || 1)));
  const own = (wait = { call, due: now + delay, task: currentTask() });
  call.then(
    () => wait === own && runEarliest(),
    () => {}, // The wait was cancelled.
  );
}

/** Runs one timer at most, so that its promises settle before the next one. */
function runEarliest() {
  wait = undefined;
  const timer = earliest();
  const now = performance.now();
  if (timer?.due <= now) {
    if (timer.repeats) timer.due = now + timer.delay;
    else timers.delete(timer.id);
    try {
      timer.callback(...timer.args);
    } catch (error) {
      reportError(error);
    }
  }
  if (timers.size > 0) wakeAt(earliest().due);
}

function add(callback, milliseconds, args, repeats) {
  if (typeof callback !== "function") throw new TypeError("the callback of a timer must be a function");
  const delay = Math.max(Number(milliseconds) || 0, 0);
  const due = performance.now() + delay;
  const id = ++lastId;
  timers.set(id, { id, callback: bindContext(callback), args, delay, due, repeats });
  wakeAt(due);
  return id;
}

const clear = (id) => void timers.delete(Number(id));

export const timerFunctions = {
  setTimeout: (callback, delay, ...args) => add(callback, delay, args, false),
  setInterval: (callback, delay, ...args) => add(callback, delay, args, true),
  setImmediate: (callback, ...args) => add(callback, 0, args, false),
  clearTimeout: clear,
  clearInterval: clear,
  clearImmediate: clear,
};
