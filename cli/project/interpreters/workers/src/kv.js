// A key-value store with the methods of Workers KV: https://developers.cloudflare.com/kv/api/

import {
  bufferOf,
  callHost,
  checkOptions,
  chunksOf,
  concatenate,
  decoder,
  host,
  pageLimit,
  streamOf,
  unsupported,
} from "./host.js";

const DECODERS = new Map([
  ["text", (bytes) => decoder.decode(bytes)],
  ["json", (bytes) => JSON.parse(decoder.decode(bytes))],
  ["arrayBuffer", bufferOf],
  ["stream", (bytes) => streamOf([bytes].values())],
]);

export class KVNamespace {
  #store;

  /** `store` is a label, as for `wasi:keyvalue`. */
  constructor(store) {
    this.#store = store;
  }

  async get(keys, options) {
    return this.#read(keys, options, (value) => value);
  }

  async getWithMetadata(keys, options) {
    return this.#read(keys, options, (value, attributes) => ({
      value,
      metadata: metadataOf(attributes),
      cacheStatus: null,
    }));
  }

  async put(key, value, options) {
    checkOptions("KV put", options, ["expiration", "expirationTtl", "metadata"]);
    const metadata = options?.metadata == null ? null : JSON.stringify(options.metadata);
    const attributes = { expiresAt: expiryOf(options ?? {}), metadata };
    const isScalar = typeof value === "number" || typeof value === "boolean";
    const entry = {
      value: await concatenate(chunksOf("KV put", isScalar ? String(value) : value)),
      attributes,
    };
    callHost("KV put", () => host().keyValue.set(this.#store, checkedKey(key), entry));
  }

  async delete(key) {
    callHost("KV delete", () => host().keyValue.delete(this.#store, checkedKey(key)));
  }

  async list(options) {
    checkOptions("KV list", options, ["prefix", "cursor", "limit"]);
    const { prefix, cursor, limit } = options ?? {};
    const count = pageLimit("KV list", limit);
    const page = callHost("KV list", () =>
      host().keyValue.listKeys(this.#store, String(prefix ?? ""), cursor || null, count),
    );
    const keys = page.keys.map(({ name, attributes }) => ({
      name,
      ...(attributes.expiresAt != null && { expiration: Number(attributes.expiresAt) }),
      ...(attributes.metadata != null && { metadata: metadataOf(attributes) }),
    }));
    const end = page.cursor == null ? { list_complete: true } : { list_complete: false, cursor: page.cursor };
    return { keys, ...end, cacheStatus: null };
  }

  /** The `result` of one key, or a `Map` with those of an array of keys. */
  #read(keys, options, result) {
    const settings = typeof options === "string" ? { type: options } : options;
    // `cacheTtl` only permits old values, and reads here are always current.
    checkOptions("KV get", settings, ["type", "cacheTtl"]);
    const decode = DECODERS.get(settings?.type ?? "text");
    if (!decode) throw unsupported(`the type "${settings.type}" of KV get`);
    const read = (key) => {
      const entry = callHost("KV get", () => host().keyValue.get(this.#store, checkedKey(key)));
      return result(entry ? decode(entry.value) : null, entry?.attributes);
    };
    return Array.isArray(keys) ? new Map(keys.map((key) => [key, read(key)])) : read(keys);
  }
}

function checkedKey(key) {
  if (key === "") throw new TypeError("the key is empty");
  return String(key);
}

function metadataOf(attributes) {
  return JSON.parse(attributes?.metadata ?? "null");
}

/** In seconds since 1970, or `null`. */
function expiryOf({ expiration, expirationTtl }) {
  if (expiration == null && expirationTtl == null) return null;
  const now = Date.now() / 1000;
  const time = expirationTtl == null ? Number(expiration) : now + Number(expirationTtl);
  if (!(time > now && time <= Number.MAX_SAFE_INTEGER)) {
    throw new RangeError("KV put: expiration and expirationTtl must be seconds, and in the future");
  }
  return BigInt(Math.ceil(time));
}
