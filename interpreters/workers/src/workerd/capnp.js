// Writes values in the text format of Cap'n Proto: https://capnproto.org/language.html#constants

import { encoder } from "../host.js";

/** The content of a file below the directory that workerd gets with `-I`. */
export class Embedded {
  /** @param {string} path */
  constructor(path) {
    this.path = path;
  }
}

/**
 * A field without a value is left out.
 * @param {unknown} value
 * @returns {string}
 */
export function toCapnp(value) {
  if (value instanceof Embedded) return `embed ${quote(`/${value.path}`)}`;
  if (typeof value === "string") return quote(value);
  if (Array.isArray(value)) return `[${value.map(toCapnp).join(",\n")}]`;
  if (!(value instanceof Object)) return `${value}`;
  const fields = Object.entries(value).filter(([, field]) => field !== undefined);
  return `(${fields.map(([name, field]) => `${name} = ${toCapnp(field)}`).join(", ")})`;
}

/**
 * @param {string} text
 * @returns {string}
 */
function quote(text) {
  /** @param {number} byte */
  const escape = (byte) => `\\x${byte.toString(16).padStart(2, "0")}`;
  return `"${text.replace(/[^ !#-[\]-~]+/g, (run) => Array.from(encoder.encode(run), escape).join(""))}"`;
}
