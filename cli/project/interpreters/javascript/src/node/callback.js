// The callback style of Node.js.

/** Makes a function that passes the result of `run`, or its error, to its last argument. */
export const withCallback =
  (run) =>
  (...args) => {
    const callback = args.pop();
    new Promise((resolve) => resolve(run(...args))).then(
      (result) => queueMicrotask(() => callback(null, result)),
      (error) => queueMicrotask(() => callback(error)),
    );
  };

export function promisify(original) {
  function promisified(...args) {
    return new Promise((resolve, reject) => {
      original.call(this, ...args, (error, result) => (error ? reject(error) : resolve(result)));
    });
  }
  return original[promisify.custom] ?? promisified;
}

promisify.custom = Symbol.for("nodejs.util.promisify.custom");
