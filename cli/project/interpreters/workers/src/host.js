// Helpers for calls of the interpreter's raw WIT bindings, and for the arguments of applications.

const DISPOSE = Symbol.dispose ?? Symbol.for("dispose");

export const encoder = new TextEncoder();
export const decoder = new TextDecoder();

/** The bindings that the interpreter provides: `keyValue`, `sqlite`, `blobstore`, `fetchInternal` and `serve`. */
export function host() {
  return globalThis[Symbol.for("naru.host")];
}

/** Returns the result of `call`. A WIT error becomes an `Error` whose message begins with `operation`. */
export function callHost(operation, call) {
  try {
    return call();
  } catch (error) {
    const payload = error?.payload ?? error;
    const reason = payload?.tag ? (payload.val ?? payload.tag) : (payload?.message ?? payload);
    throw new Error(`${operation}: ${reason}`);
  }
}

/** Drops a WIT resource. An instance serves many requests, so it cannot wait for the garbage collector. */
export function drop(resource) {
  resource[DISPOSE]();
}

/** Throws if `options` sets anything but the `known` names: an option that is ignored would give a wrong result. */
export function checkOptions(operation, options, known) {
  for (const [name, value] of Object.entries(options ?? {})) {
    if (value !== undefined && !known.includes(name)) {
      throw unsupported(`the option "${name}" of ${operation}`);
    }
  }
}

export function unsupported(feature) {
  return new TypeError(`Naru does not support ${feature}`);
}

/** The bytes of an `ArrayBuffer` or of a view, without a copy. `undefined` for any other value. */
export function bytesOf(value) {
  if (value instanceof ArrayBuffer) return new Uint8Array(value);
  if (ArrayBuffer.isView(value)) return new Uint8Array(value.buffer, value.byteOffset, value.byteLength);
  return undefined;
}

/** An `ArrayBuffer` with exactly these bytes. */
export function bufferOf(bytes) {
  return bytes.byteLength === bytes.buffer.byteLength ? bytes.buffer : bytes.slice().buffer;
}

/** Yields the bytes of a string, a buffer, a view, a `Blob` or a `ReadableStream`. */
export async function* chunksOf(operation, value) {
  const bytes = typeof value === "string" ? encoder.encode(value) : bytesOf(value);
  if (bytes) {
    yield bytes;
  } else if (value instanceof Blob) {
    yield new Uint8Array(await value.arrayBuffer());
  } else if (value instanceof ReadableStream) {
    const reader = value.getReader();
    for (let next = await reader.read(); !next.done; next = await reader.read()) {
      yield* chunksOf(operation, next.value);
    }
  } else {
    throw new TypeError(`${operation}: the value must be a string, a buffer, a Blob or a ReadableStream`);
  }
}

/** Joins the chunks of an iterable, which may be asynchronous. */
export async function concatenate(chunks) {
  const parts = [];
  for await (const chunk of chunks) parts.push(chunk);
  if (parts.length === 1) return parts[0];
  const bytes = new Uint8Array(parts.reduce((length, part) => length + part.length, 0));
  let offset = 0;
  for (const part of parts) {
    bytes.set(part, offset);
    offset += part.length;
  }
  return bytes;
}

/** A stream that takes each chunk from `iterator` when it is read. */
export function streamOf(iterator) {
  const pull = (controller) => {
    const next = iterator.next();
    if (next.done) controller.close();
    else controller.enqueue(next.value);
  };
  return new ReadableStream({ pull }, { highWaterMark: 0 });
}

/** The `limit` of a listing: 1 to 1,000, which is also the default. */
export function pageLimit(operation, limit) {
  const count = Number(limit ?? 1000);
  if (!Number.isInteger(count) || count < 1 || count > 1000) {
    throw new RangeError(`${operation}: the limit must be from 1 to 1000`);
  }
  return count;
}
