// Errors for the APIs that the interpreter lacks.

export const unsupported = (name) =>
  new DOMException(`${name} is not supported by Naru's JavaScript interpreter`, "NotSupportedError");

/** A function or constructor that throws. Its properties do too, so that `fs.promises.readFile` is named in full. */
const missing = (name) =>
  new Proxy(
    function () {
      throw unsupported(name);
    },
    { get: (target, key) => lookUp(name, target, key) },
  );

// Bundlers and `await` read these keys to find out what kind of object they have.
const INSPECTED_KEYS = ["__esModule", "default", "then"];

const lookUp = (name, target, key) =>
  typeof key === "symbol" || key in target || INSPECTED_KEYS.includes(key) ? target[key] : missing(`${name}.${key}`);

/** A module with these exports, whose other functions throw. They are in its prototype, which esbuild's imports keep. */
export function partialModule(name, exports = {}) {
  const rest = new Proxy({}, { get: (target, key) => lookUp(name, target, key) });
  return Object.setPrototypeOf({ ...exports }, rest);
}
