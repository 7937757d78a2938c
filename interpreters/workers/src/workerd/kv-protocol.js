// Serves the requests of workerd's KV binding: src/workerd/api/kv.c++ in its repository.

import { URL_HEADER, toAscii } from "./text.js";

/**
 * @param {Request} request
 * @param {import("../kv.js").KVNamespace} store
 * @returns {Promise<Response>}
 */
export async function serveKv(request, store) {
  const [path, search] = (request.headers.get(URL_HEADER) ?? "").split("?");
  const [key, query] = [decodeURIComponent(path.slice(1)), new URLSearchParams(search)];
  switch (request.method) {
    case "POST":
      return Response.json(await getMany(store, await request.json()));
    case "PUT":
      await store.put(key, await request.arrayBuffer(), {
        expiration: query.get("expiration"),
        expirationTtl: query.get("expiration_ttl"),
        metadata: JSON.parse(request.headers.get("cf-kv-metadata") ?? "null"),
      });
      return new Response();
    case "DELETE":
      await store.delete(key);
      return new Response();
    default:
      return key ? get(store, key) : Response.json(await list(store, query));
  }
}

/**
 * @param {import("../kv.js").KVNamespace} store
 * @param {string} key
 * @returns {Promise<Response>}
 */
async function get(store, key) {
  const { value, metadata } = await store.getWithMetadata(key, "arrayBuffer");
  const response = new Response(value, { status: value === null ? 404 : 200 });
  if (metadata !== null) response.headers.set("cf-kv-metadata", toAscii(JSON.stringify(metadata)));
  return response;
}

/**
 * @param {import("../kv.js").KVNamespace} store
 * @param {{ keys: string[], type?: string, withMetadata?: boolean }} query
 * @returns {Promise<object>}
 */
async function getMany(store, { keys, type = "text", withMetadata }) {
  if (type !== "text" && type !== "json") throw new TypeError("several keys can be read only as text or json");
  return Object.fromEntries(await (withMetadata ? store.getWithMetadata(keys, type) : store.get(keys, type)));
}

/**
 * @param {import("../kv.js").KVNamespace} store
 * @param {URLSearchParams} query
 * @returns {Promise<object>}
 */
async function list(store, query) {
  const [prefix, cursor, limit] = ["prefix", "cursor", "key_count_limit"].map((name) => query.get(name));
  const page = await store.list({ prefix, cursor, limit: Number(limit) });
  /** @param {{ metadata?: unknown }} key */
  const withText = (key) => ({ ...key, metadata: JSON.stringify(key.metadata) });
  return { ...page, keys: page.keys.map(withText) };
}
