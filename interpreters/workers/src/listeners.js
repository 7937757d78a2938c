// Handlers in the form `addEventListener("fetch", …)`:
// https://developers.cloudflare.com/workers/reference/migrate-to-module-workers/
//
// This module is evaluated before an entry that has no default export. Such an application reads its bindings as globals.

import { env } from "./module.js";

const HANDLERS = { fetch: dispatchFetch, queue: dispatch, scheduled: dispatch };

/** Stands for the application's default export. It has a method for each type with a listener. */
const handlers = {};
export default handlers;

const added = {};
const { addEventListener, removeEventListener } = globalThis;

Object.assign(globalThis, env, {
  // An `EventTarget` would only log the exception of a listener, and its message would count as handled.
  addEventListener(type, listener, options) {
    if (!Object.hasOwn(HANDLERS, type)) return addEventListener(type, listener, options);
    (added[type] ??= new Set()).add(listener);
    handlers[type] = (subject, _env, context) => HANDLERS[type](type, added[type], subject, context);
  },
  removeEventListener(type, listener, options) {
    if (Object.hasOwn(added, type)) added[type].delete(listener);
    else removeEventListener(type, listener, options);
  },
});

async function dispatch(type, listeners, { type: _type, ...members }, context) {
  const event = Object.assign(new Event(type), members, methodsOf(context));
  await Promise.all([...listeners].map((listener) => notify(listener, event)));
}

function dispatchFetch(type, listeners, request, context) {
  let response;
  const respondWith = (value) => {
    if (response) throw new DOMException("respondWith has been called already", "InvalidStateError");
    response = Promise.resolve(value);
  };
  const event = Object.assign(new Event(type), { request, respondWith }, methodsOf(context));
  for (const listener of listeners) {
    context.waitUntil(notify(listener, event));
    if (response) return response;
  }
  throw new TypeError(
    "no fetch listener has called respondWith, and Naru has no origin server to fall back on",
  );
}

function methodsOf(context) {
  return {
    waitUntil: (promise) => context.waitUntil(promise),
    passThroughOnException: () => context.passThroughOnException(),
  };
}

function notify(listener, event) {
  return typeof listener === "function" ? listener(event) : listener.handleEvent(event);
}
