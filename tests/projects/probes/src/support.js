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
  if ([Map, Set, Headers, URLSearchParams].some((list) => value instanceof list))
    return { [type]: describe([...value]) };
  return Object.fromEntries(Object.entries(value).map(([key, member]) => [key, describe(member)]));
}

/** A stream of these texts as bytes. Its length is unknown. */
export const streamOf = (...texts) => ReadableStream.from(texts.map((text) => new TextEncoder().encode(text)));

/** The URL at which servers/http.mjs gives this response. Further segments and a query may follow. */
export const respondWith = (servers, response) =>
  `${servers.http}/respond/${Buffer.from(JSON.stringify(response)).toString("base64url")}`;

/** An object with the properties of `source` whose names are in `names`, between spaces. */
export const pick = (source, names) => Object.fromEntries(names.split(" ").map((name) => [name, source[name]]));

/** Like `each`, but without the codes of errors. */
export const eachUncoded = async (inputs, call) =>
  (await each(inputs, call)).map((result) => (result?.threw ? { threw: result.threw } : result));

/** A probe for each method of `owner`, which attempts it with each of its lists of arguments. */
export const methodProbes = (prefix, owner, calls) =>
  Object.fromEntries(
    Object.entries(calls).map(([name, lists]) => [
      `${prefix}.${name}`,
      () => eachUncoded(lists, (args) => owner()[name](...args)),
    ]),
  );
