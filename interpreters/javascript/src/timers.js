// Timers, on one call to the host's clock. They run only while a request is in flight, so that an interval does not
// keep an idle instance busy.
//
// As on workerd, a timer ends with its request, so that it cannot see the next visitor's state. The request is known while
// its handler, a listener of its WebSocket, or one of its timers is being called. The engine does not tell whose code runs
// after an `await`, so a timer that is set there belongs to all requests that are in flight.

import clock from "wasi:clocks/monotonic-clock@0.3.0";
import { bindContext, runIn } from "./context.js";
import { nodeError } from "./node/errors.js";
import { currentTask, hostCall, nextTurn } from "./tasks.js";
import { reportError } from "./web/console.js";

/** Bounds the time for which a task outlives its request, if another task could not cancel its wait. */
const MAX_WAIT_MS = 1000;

const timers = new Map();
let lastId = 0;
/** The numbers of the requests in flight, in ascending order. */
const requests = new Set();
let lastRequest = 0;
/** The timer whose callback is running. */
let running;
/** The number of the request whose code is running, if that is known. */
let caller;
/** The pending call to the clock. */
let wait;
let origin;
let keepsAll = false;
/** The callbacks of `afterRequest`. */
const cleanups = new Set();

export const performance = {
  timeOrigin: 0,
  now: () => Number(clock.now() - origin) / 1e6,
};

export function startClock() {
  origin = clock.now();
  performance.timeOrigin = Date.now();
}

export const requestsInFlight = () => requests.size;
export const latestRequest = () => lastRequest;
/** The number of the oldest request in flight, or else of the next. */
export const oldestRequest = () => requests.values().next().value ?? lastRequest + 1;

/** Returns the argument for `endRequest`. */
export function beginRequest() {
  requests.add(++lastRequest);
  if (timers.size > 0) wakeAt(earliest().due);
  return lastRequest;
}

export function endRequest(request) {
  requests.delete(request);
  if (requests.size === 0) cancelWait();
  if (cleanups.size === 0 && (timers.size === 0 || keepsAll)) return;
  const oldest = oldestRequest();
  const isOrphan = (entry) => entry.lastRequest < oldest || entry.owner === request;
  for (const cleanup of cleanups) if (isOrphan(cleanup) && cleanups.delete(cleanup)) cleanup.callback();
  if (!keepsAll) for (const timer of timers.values()) if (isOrphan(timer)) timers.delete(timer.id);
}

/** The number of the request whose code is running, if that is known. */
export const callingRequest = () => caller;

/** Calls `callback` when a timer that was set now would end with its request. The returned function cancels that. */
export function afterRequest(callback) {
  const cleanup = { callback, lastRequest, owner: caller };
  cleanups.add(cleanup);
  return () => cleanups.delete(cleanup);
}

/** Calls `callback`, whose timers end with `request`. */
export function callForRequest(request, callback) {
  const outer = caller;
  caller = requests.has(request) ? request : undefined;
  try {
    return callback();
  } finally {
    caller = outer;
  }
}

/** Keeps the present timers for the life of the instance. Those that modules set while they load belong to no visitor. */
export function keepTimers() {
  for (const timer of timers.values()) timer.lastRequest = Infinity;
}

/** Also keeps all later timers. */
export function keepAllTimers() {
  keepsAll = true;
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
  if (requests.size === 0 || wait?.due <= due) return;
  cancelWait();
  const now = performance.now();
  const delay = Math.min(Math.max(due - now, 0), MAX_WAIT_MS);
  // A wait of zero would complete at once, and a loop of timers would keep the host's events from arriving.
  const call = hostCall(clock.waitFor(BigInt(Math.ceil(delay * 1e6) || 1)));
  const own = (wait = { call, due: now + delay, task: currentTask() });
  // A call without `cancel` has completed already, but the pending jobs come first.
  (call.cancel ? call : nextTurn()).then(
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
    running = timer;
    try {
      // A timer without stores must not get those of the visitor who began the wait.
      callForRequest(timer.owner, () => runIn(undefined, timer.callback, timer, timer.args));
    } catch (error) {
      reportError(error);
    }
    running = undefined;
  }
  if (timers.size > 0) wakeAt(earliest().due);
}

/** The handle of a timer, as in Node.js. No timer keeps an instance alive, so `unref` only changes `hasRef`. */
class Timeout {
  #timer;
  #hasRef = true;

  constructor(callback, milliseconds, args, repeats) {
    if (typeof callback !== "function")
      throw nodeError("ERR_INVALID_ARG_TYPE", "the callback of a timer must be a function");
    const delay = Math.max(Number(milliseconds) || 0, 0);
    this.#timer = { id: ++lastId, callback: bindContext(callback), args, delay, repeats, due: 0, lastRequest, owner: caller };
    this.refresh();
  }

  refresh() {
    const timer = this.#timer;
    if (!timer.callback || requests.size === 0) return this;
    timer.due = performance.now() + timer.delay;
    timer.lastRequest = Math.max(timer.lastRequest, lastRequest, running?.lastRequest ?? 0);
    if (timer.owner !== caller) timer.owner = undefined;
    timers.set(timer.id, timer);
    wakeAt(timer.due);
    return this;
  }

  close() {
    timers.delete(this.#timer.id);
    this.#timer.callback = undefined;
    return this;
  }

  ref() {
    this.#hasRef = true;
    return this;
  }

  unref() {
    this.#hasRef = false;
    return this;
  }

  hasRef() {
    return this.#hasRef;
  }

  [Symbol.toPrimitive]() {
    return this.#timer.id;
  }

  [Symbol.dispose]() {
    this.close();
  }
}

const clear = (handle) => void (handle instanceof Timeout ? handle.close() : timers.delete(Number(handle)));

export const timerFunctions = {
  setTimeout: (callback, delay, ...args) => new Timeout(callback, delay, args, false),
  setInterval: (callback, delay, ...args) => new Timeout(callback, delay, args, true),
  setImmediate: (callback, ...args) => new Timeout(callback, 0, args, false),
  clearTimeout: clear,
  clearInterval: clear,
  clearImmediate: clear,
};

/** Resolves after `delay` milliseconds, unless the signal is aborted first. */
export function sleep(delay, { signal = undefined } = {}) {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted();
    const abort = () => {
      timeout.close();
      reject(signal.reason);
    };
    const timeout = timerFunctions.setTimeout(() => resolve(signal?.removeEventListener("abort", abort)), delay);
    signal?.addEventListener("abort", abort);
  });
}
