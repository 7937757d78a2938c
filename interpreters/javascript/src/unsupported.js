// Errors for the APIs that the interpreter lacks.

import outlines from "generated:node-exports";

export const unsupported = (name) =>
  new DOMException(`${name} is not supported by Naru's JavaScript interpreter: try \`engine = "workerd"\` in naru.toml`, "NotSupportedError");

/** A function or constructor that throws. */
export const missing = (name) =>
  function () {
    throw unsupported(name);
  };

/** The names of Node.js's modules, without `node:`. */
export const builtinModules = Object.keys(outlines);

/** Replaces the functions in an outline of builder/node-exports.mjs. */
function standIn(name, outline) {
  for (const [key, value] of Object.entries(outline)) {
    if (value === "()") outline[key] = missing(`${name}.${key}`);
    else if (value instanceof Object) standIn(`${name}.${key}`, value);
  }
  return outline;
}

/** A module such as `node:fs` with these exports. It also has Node.js's constants, and its other functions throw. */
export const partialModule = (name, exports = {}) =>
  Object.assign(standIn(name, JSON.parse(outlines[name.slice("node:".length)])), exports);
