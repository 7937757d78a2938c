// `AsyncLocalStorage`. The engine has no hook for `await`, so finish.mjs rewrites a bundle that uses this class to
// call `then`, which passes the values on.

import { bindContext, context, runIn } from "../context.js";
import { unsupported } from "../unsupported.js";

let isInstalled = false;

function install() {
  if (isInstalled) return;
  if (!globalThis[Symbol.for("naru.rewritten")]) throw unsupported("AsyncLocalStorage in this bundle");
  isInstalled = true;
  const { then } = Promise.prototype;
  // oxlint-disable-next-line no-thenable -- This is the method of real promises.
  Promise.prototype.then = function (onFulfilled, onRejected) {
    return then.call(this, bindContext(onFulfilled), bindContext(onRejected));
  };
}

export class AsyncLocalStorage {
  static bind(callback) {
    return bindContext(callback);
  }

  static snapshot() {
    const { stores } = context;
    return (callback, ...args) => runIn(stores, callback, undefined, args);
  }

  getStore() {
    return context.stores?.get(this);
  }

  run(store, callback, ...args) {
    install();
    return runIn(new Map(context.stores).set(this, store), callback, undefined, args);
  }

  exit(callback, ...args) {
    return this.run(undefined, callback, ...args);
  }

  enterWith() {
    throw unsupported("AsyncLocalStorage.enterWith");
  }

  disable() {
    throw unsupported("AsyncLocalStorage.disable");
  }
}
