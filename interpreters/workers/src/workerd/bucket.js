// The bucket in which workerd's cluster mode keeps Durable Objects, their owners and their leases. It is the part of S3 that
// src/workerd/server/cluster/client.rs in workerd's repository calls, on a container of the application's blobs.
//
// Invariant: status 412 means that the write has not happened. workerd decides by it which process owns an object.

import { Blobs } from "../blobs.js";
import { chunksOf, concatenate, decoder, encoder, streamOf } from "../host.js";
import { messageOf } from "./text.js";

/** The first segment of the paths, which is the bucket's name. */
export const BUCKET = "objects";
/** No bucket of R2 has a dot in its name. Users have data under this one, so it must not change. */
const CONTAINER = "workerd.objects";
/** The blob with the cluster's key. It is outside the prefix that workerd uses. */
const KEY_BLOB = "key";
const MAX_PAGE_ENTRIES = 1000;
/** Sorts after all other characters. */
const LAST_CHARACTER = "\u{10ffff}";

const blobs = new Blobs(CONTAINER);

/**
 * The secret by which the application's replicas know each other. The first one to start makes it.
 * @returns {Promise<string>}
 */
export async function clusterKey() {
  for (;;) {
    const stored = blobs.open(KEY_BLOB, true);
    if (stored) return decoder.decode(await concatenate(stored.read(0, stored.size)));
    const key = Buffer.from(crypto.getRandomValues(new Uint8Array(32))).toString("hex");
    await blobs.write(KEY_BLOB, {}, [encoder.encode(key)], null);
  }
}

/**
 * The processes whose lease has not ended. src/workerd/server/cluster/registry.rs in workerd's repository has their records.
 * @returns {Promise<number>}
 */
export async function countMembers() {
  let count = 0;
  for (const key of blobs.namesWithPrefix("cluster/v1/nodes/", "")) {
    const { expires_ms: end } = await get(key).json();
    if (end > Date.now()) count++;
  }
  return count;
}

/**
 * @param {Request} request
 * @returns {Promise<Response>}
 */
export async function serveBucket(request) {
  const { pathname, searchParams } = new URL(request.url);
  const key = decodeURIComponent(pathname.slice(BUCKET.length + 2));
  try {
    if (request.method === "GET") return key ? get(key) : list(searchParams);
    if (request.method === "PUT") return await put(key, request);
    if (request.method !== "DELETE") return failure(501, "NotImplemented");
    blobs.delete([key]);
    return new Response(null, { status: 204 });
  } catch (error) {
    console.error(`cannot reach the data of Durable Objects: ${messageOf(error)}`);
    // After this status, workerd takes the outcome of a write for unknown, and tries again.
    return failure(503, "ServiceUnavailable");
  }
}

/**
 * @param {string} key
 * @returns {Response}
 */
function get(key) {
  const stored = blobs.open(key, true);
  if (!stored) return failure(404, "NoSuchKey");
  return new Response(streamOf(stored.read(0, stored.size), stored.size), { headers: { etag: stored.metadata.etag } });
}

/**
 * @param {string} key
 * @param {Request} request
 * @returns {Promise<Response>}
 */
async function put(key, request) {
  const [etag, expected] = [`"${crypto.randomUUID()}"`, request.headers.get("if-match")];
  const done = new Response(null, { headers: { etag } });
  if (expected === null && !request.headers.has("if-none-match")) {
    // A snapshot has the size of its object.
    await blobs.write(key, { etag }, chunksOf("PUT", request.body ?? ""), undefined);
    return done;
  }
  const chunks = [await request.bytes()];
  const current = expected === null ? null : blobs.open(key, false);
  if (expected !== null && current?.metadata.etag !== expected) return failure(412, "PreconditionFailed");
  if (await blobs.write(key, { etag }, chunks, current)) return done;
  // After a change of the store's leader, a repeated write can conflict with its own first attempt.
  return blobs.open(key, false)?.metadata.etag === etag ? done : failure(412, "PreconditionFailed");
}

/**
 * @param {URLSearchParams} query
 * @returns {Response}
 */
function list(query) {
  const [prefix, delimiter] = [query.get("prefix") ?? "", query.get("delimiter")];
  const limit = Math.min(Number(query.get("max-keys") ?? MAX_PAGE_ENTRIES), MAX_PAGE_ENTRIES);
  const start = query.get("continuation-token") ?? query.get("start-after") ?? "";
  let [entries, count, last] = ["", 0, start];
  for (const key of blobs.namesWithPrefix(prefix, start)) {
    if (key <= last) continue;
    if (count === limit) {
      const token = element("NextContinuationToken", escape(last));
      return xml(element("ListBucketResult", element("IsTruncated", "true") + token + entries));
    }
    const end = delimiter ? key.indexOf(delimiter, prefix.length) : -1;
    const common = delimiter && end >= 0 ? key.slice(0, end + delimiter.length) : undefined;
    entries += common ? element("CommonPrefixes", element("Prefix", escape(common))) : describe(key);
    last = common ? common + LAST_CHARACTER : key;
    count++;
  }
  return xml(element("ListBucketResult", element("IsTruncated", "false") + entries));
}

/**
 * An object that was deleted meanwhile stays in the list, whose names must be those of one moment. Without a snapshot that has
 * just been replaced, workerd would take a Durable Object for empty. With it, workerd fails to read it, and begins again.
 * @param {string} key
 * @returns {string}
 */
function describe(key) {
  const stored = blobs.open(key, false) ?? { size: 0, metadata: { etag: '"deleted"', uploaded: Date.now() } };
  const { etag, uploaded } = stored.metadata;
  const fields = { Key: key, Size: stored.size, ETag: etag, LastModified: new Date(uploaded).toISOString() };
  return element("Contents", Object.entries(fields).map(([name, value]) => element(name, escape(`${value}`))).join(""));
}

/**
 * @param {number} status
 * @param {string} code
 * @returns {Response}
 */
function failure(status, code) {
  return xml(element("Error", element("Code", code)), status);
}

/**
 * @param {string} root
 * @returns {Response}
 */
function xml(root, status = 200) {
  return new Response(root, { status, headers: { "content-type": "application/xml" } });
}

/**
 * @param {string} name
 * @param {string} content
 * @returns {string}
 */
function element(name, content) {
  return `<${name}>${content}</${name}>`;
}

/**
 * @param {string} text
 * @returns {string}
 */
function escape(text) {
  return text.replaceAll("&", "&amp;").replaceAll("<", "&lt;").replaceAll(">", "&gt;");
}
