// The values of all `AsyncLocalStorage`s for the running code.

export const context = { stores: undefined };

export function runIn(stores, callback, receiver, args) {
  const outer = context.stores;
  context.stores = stores;
  try {
    return Reflect.apply(callback, receiver, args);
  } finally {
    context.stores = outer;
  }
}

/** Makes `callback` run with the values of now. */
export function bindContext(callback) {
  const { stores } = context;
  if (!stores || typeof callback !== "function") return callback;
  return function (...args) {
    return runIn(stores, callback, this, args);
  };
}
