// Helpers of the probes.

export const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

/** The result of `call`, or the name and the code of its error. Messages differ between engines. */
export async function attempt(call) {
  try {
    return await call();
  } catch (error) {
    return { threw: error?.name ?? error, ...(typeof error?.code === "string" && { code: error.code }) };
  }
}

/** Attempts `call` with one input after the other. Without `call`, the inputs are functions. */
export async function each(inputs, call = (input) => input()) {
  const results = [];
  for (const input of inputs) results.push(await attempt(() => call(input)));
  return results;
}

/** A value as JSON, with the distinctions that JSON lacks. */
export function describe(value) {
  if (value === null || typeof value === "string" || typeof value === "boolean") return value;
  if (Object.is(value, -0)) return "<number -0>";
  if (Number.isFinite(value)) return value;
  if (value === undefined || typeof value === "function") return `<${typeof value}>`;
  if (typeof value !== "object") return `<${typeof value} ${String(value)}>`;
  if (Array.isArray(value)) return Array.from(value, describe);
  const type = Buffer.isBuffer(value) ? "Buffer" : Object.prototype.toString.call(value).slice(8, -1);
  if (value instanceof ArrayBuffer || ArrayBuffer.isView(value)) {
    return `<${type} ${new Uint8Array(value.buffer ?? value, value.byteOffset, value.byteLength).toHex()}>`;
  }
  if (value instanceof Date) return `<Date ${value.getTime()}>`;
  if ([Error, RegExp, URL].some((printable) => value instanceof printable)) return `<${value}>`;
  if ([Map, Set, Headers, URLSearchParams].some((list) => value instanceof list)) return { [type]: describe([...value]) };
  return Object.fromEntries(Object.entries(value).map(([key, member]) => [key, describe(member)]));
}
