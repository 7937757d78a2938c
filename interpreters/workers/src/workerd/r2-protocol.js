// Serves the requests of workerd's R2 binding: src/workerd/api/r2-api.capnp in its repository. Bodies are streamed.
//
// A request is JSON, in a header or before its content. A response is JSON, followed by the object's content.

import { concatenate, decoder, encoder } from "../host.js";
import { CHECKSUMS } from "../r2-options.js";
import { R2_ERROR_HEADER, messageOf, toR2Error } from "./text.js";

const SIZE_HEADER = "cf-r2-metadata-size";
/** workerd refuses a response with more. */
const MAX_JSON_BYTES = 1 << 20;
/** The fields that a listing has only on request, by their numbers in `include`. */
const INCLUDED_FIELDS = ["httpFields", "customFields"];
const NO_SUCH_KEY = 10007;
const PRECONDITION_FAILED = 10031;

/** @typedef {import("../r2.js").R2Bucket} Bucket */
/** @typedef {Record<string, any>} Fields Decoded JSON, in which numbers of 64 bits are strings. */

/** @type {Record<string, (bucket: Bucket, call: Fields, content?: ReadableStream) => Promise<Response>>} */
const METHODS = {
  async head(bucket, { object }) {
    const found = await bucket.head(object);
    return found ? framed(describe(found)) : failure(NO_SUCH_KEY, "the object does not exist");
  },
  async get(bucket, call) {
    /** @type {Fields | null | undefined} */
    const found = await bucket.get(call.object, { ...optionsOf(call), range: rangeOf(call) });
    if (!found) return failure(NO_SUCH_KEY, "the object does not exist");
    if ("body" in found) return framed(describe(found), found.body, found.range.length);
    return failure(PRECONDITION_FAILED, "a condition does not hold", framed(describe(found)));
  },
  async put(bucket, call, content) {
    const written = await bucket.put(call.object, content, optionsOf(call));
    return written ? framed(describe(written)) : failure(PRECONDITION_FAILED, "a condition does not hold");
  },
  async delete(bucket, { object, objects }) {
    await bucket.delete(object ?? objects ?? []);
    return framed({});
  },
  async list(bucket, call) {
    const page = await bucket.list(call);
    const unwanted = INCLUDED_FIELDS.filter((_, index) => !call.include?.includes(index));
    const omitted = Object.fromEntries(unwanted.map((name) => [name, undefined]));
    const fields = { ...page, objects: page.objects.map((object) => ({ ...describe(object), ...omitted })) };
    const size = Buffer.byteLength(JSON.stringify(fields));
    if (size <= MAX_JSON_BYTES) return framed(fields);
    // As at Cloudflare, a page may have fewer entries than its limit.
    const count = page.objects.length + page.delimitedPrefixes.length;
    return METHODS.list(bucket, { ...call, limit: Math.max(Math.floor((count * MAX_JSON_BYTES) / size), 1) });
  },
  async createMultipartUpload(bucket, call) {
    const { uploadId } = await bucket.createMultipartUpload(call.object, optionsOf(call));
    return framed({ uploadId });
  },
  async uploadPart(bucket, call, content) {
    const upload = bucket.resumeMultipartUpload(call.object, call.uploadId);
    const { etag } = await upload.uploadPart(call.partNumber, content, optionsOf(call));
    return framed({ etag });
  },
  async completeMultipartUpload(bucket, { object, uploadId, parts = [] }) {
    const numbered = parts.map((/** @type {Fields} */ { part, etag }) => ({ partNumber: part, etag }));
    return framed(describe(await bucket.resumeMultipartUpload(object, uploadId).complete(numbered)));
  },
  async abortMultipartUpload(bucket, { object, uploadId }) {
    await bucket.resumeMultipartUpload(object, uploadId).abort();
    return framed({});
  },
};

/**
 * @param {Request} request
 * @param {Bucket} bucket
 * @returns {Promise<Response>}
 */
export async function serveR2(request, bucket) {
  const reader = request.body?.getReader();
  try {
    const { json, content } = await split(request.headers, reader);
    const call = JSON.parse(decoder.decode(json));
    return await METHODS[call.method](bucket, call, content);
  } catch (error) {
    const [, message, code] = /^(?:R2: )?(.*?)(?: \((\d{5})\))?$/s.exec(messageOf(error)) ?? [];
    return failure(code ? Number(code) : undefined, message);
  } finally {
    // workerd reads no response before it has sent the whole body.
    if (reader) while (!(await reader.read()).done);
  }
}

/**
 * @param {Headers} headers
 * @param {ReadableStreamDefaultReader<Uint8Array> | undefined} reader
 * @returns {Promise<{ json: Uint8Array, content?: ReadableStream }>}
 */
async function split(headers, reader) {
  if (!reader) return { json: encoder.encode(headers.get("cf-r2-request") ?? "") };
  const size = Number(headers.get(SIZE_HEADER));
  const chunks = [];
  for (let length = 0; length < size; ) {
    const { value } = await reader.read();
    if (!value) throw new Error("the request ends within its JSON");
    length += value.length;
    chunks.push(value);
  }
  const first = await concatenate(chunks);
  return { json: first.subarray(0, size), content: prepend(first.subarray(size), reader) };
}

/**
 * @param {Uint8Array} first
 * @param {ReadableStreamDefaultReader<Uint8Array>} rest
 * @returns {ReadableStream<Uint8Array>}
 */
function prepend(first, rest) {
  return new ReadableStream({
    start: (controller) => controller.enqueue(first),
    async pull(controller) {
      const { value } = await rest.read();
      if (value) controller.enqueue(value);
      else controller.close();
    },
  });
}

/**
 * @param {object} fields
 * @param {ReadableStream<Uint8Array>} [content]
 * @param {number} [length] That of the content. With it, the application's stream has a known length, as R2's has.
 * @returns {Response}
 */
function framed(fields, content = undefined, length = 0) {
  const json = encoder.encode(JSON.stringify(fields));
  const total = { [Symbol.for("naru.length")]: json.length + length };
  const body = content ? Object.assign(prepend(json, content.getReader()), total) : json;
  return new Response(body, { headers: { [SIZE_HEADER]: `${json.length}` } });
}

/**
 * @param {number | undefined} code
 * @param {string} message
 * @param {Response} [described] Has the object's metadata.
 * @returns {Response}
 */
function failure(code, message, described = new Response()) {
  described.headers.set(R2_ERROR_HEADER, toR2Error(message, code));
  const status = { [NO_SUCH_KEY]: 404, [PRECONDITION_FAILED]: 412 }[code ?? 0] ?? 400;
  return new Response(described.body, { status, headers: described.headers });
}

/**
 * @param {Fields} object An `R2Object`.
 * @returns {object}
 */
function describe({ key, version, size, etag, uploaded, httpMetadata, customMetadata, checksums, range, storageClass }) {
  const digests = checksums.toJSON();
  return {
    name: key,
    version,
    size,
    etag,
    range,
    storageClass,
    uploaded: uploaded.getTime(),
    httpFields: { ...httpMetadata, cacheExpiry: httpMetadata.cacheExpiry?.getTime() },
    customFields: Object.entries(customMetadata).map(([k, v]) => ({ k, v })),
    // The fields are named by their positions.
    checksums: { ...Object.keys(CHECKSUMS).map((name) => digests[name]) },
  };
}

/**
 * The options of `R2Bucket`'s methods.
 * @param {Fields} call
 * @returns {object}
 */
function optionsOf({ httpFields, customFields = [], onlyIf, md5, sha1, sha256, sha384, sha512, storageClass, ssec }) {
  return {
    httpMetadata: { ...httpFields, cacheExpiry: dateOf(httpFields?.cacheExpiry) },
    customMetadata: Object.fromEntries(customFields.map((/** @type {Fields} */ { k, v }) => [k ?? "", v ?? ""])),
    onlyIf: onlyIf && conditionOf(onlyIf),
    md5: md5 && Buffer.from(md5, "base64"),
    sha1,
    sha256,
    sha384,
    sha512,
    storageClass,
    ssecKey: ssec?.key,
  };
}

/**
 * @param {Fields} call
 * @returns {Headers | object | undefined}
 */
function rangeOf({ range, rangeHeader }) {
  if (rangeHeader !== undefined) return new Headers({ range: rangeHeader });
  return range && Object.fromEntries(Object.entries(range).map(([name, value]) => [name, Number(value)]));
}

/**
 * Only headers can have several ETags or weak ones, and only the fields of an `R2Conditional` have milliseconds.
 * @param {Fields} condition
 * @returns {Headers | object}
 */
function conditionOf({ etagMatches = [], etagDoesNotMatch = [], uploadedBefore, uploadedAfter, secondsGranularity }) {
  const [before, after] = [dateOf(uploadedBefore), dateOf(uploadedAfter)];
  /** @param {Fields[]} tags */
  const isPlain = (tags) => tags.length <= 1 && tags[0]?.type !== "weak";
  if (isPlain(etagMatches) && isPlain(etagDoesNotMatch)) {
    /** @param {Fields[]} tags */
    const only = ([tag]) => tag && (tag.type === "wildcard" ? "*" : (tag.value ?? ""));
    const times = { uploadedBefore: before, uploadedAfter: after, secondsGranularity };
    return { etagMatches: only(etagMatches), etagDoesNotMatch: only(etagDoesNotMatch), ...times };
  }
  /** @param {Fields} tag */
  const quote = ({ type, value = "" }) => (type === "wildcard" ? "*" : `${type === "weak" ? "W/" : ""}"${value}"`);
  const headers = Object.entries({
    "if-match": etagMatches.map(quote).join(),
    "if-none-match": etagDoesNotMatch.map(quote).join(),
    "if-unmodified-since": before?.toUTCString() ?? "",
    "if-modified-since": after?.toUTCString() ?? "",
  });
  return new Headers(headers.filter(([, value]) => value));
}

/**
 * @param {string | undefined} milliseconds
 * @returns {Date | undefined}
 */
function dateOf(milliseconds) {
  return milliseconds === undefined ? undefined : new Date(Number(milliseconds));
}
