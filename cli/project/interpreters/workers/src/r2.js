// A container of blobs with the methods of R2: https://developers.cloudflare.com/r2/api/workers/workers-api-reference/

import { Blobs } from "./blobs.js";
import {
  bufferOf,
  checkOptions,
  chunksOf,
  concatenate,
  decoder,
  pageLimit,
  streamOf,
  unsupported,
} from "./host.js";

/** Each field of `httpMetadata`, with its header. */
const HTTP_FIELDS = Object.entries({
  contentType: "content-type",
  contentLanguage: "content-language",
  contentDisposition: "content-disposition",
  contentEncoding: "content-encoding",
  cacheControl: "cache-control",
  cacheExpiry: "expires",
});

export class R2Bucket {
  #blobs;

  constructor(container) {
    this.#blobs = new Blobs(container);
  }

  async head(key) {
    return this.#head(String(key));
  }

  /** If a condition of `onlyIf` fails, the result has no body. */
  async get(key, options) {
    checkOptions("R2 get", options, ["range", "onlyIf"]);
    const stored = this.#blobs.open(String(key), true);
    if (!stored) return null;
    const object = new R2Object(String(key), stored);
    if (options?.onlyIf && !holds(conditionsOf(options.onlyIf), object)) return object;
    return new R2ObjectBody(object.key, stored, rangeOf(options?.range ?? {}, stored.size));
  }

  async put(key, value, options) {
    checkOptions("R2 put", options, ["httpMetadata", "customMetadata"]);
    const custom = Object.entries(options?.customMetadata ?? {}).map(([name, text]) => [name, String(text)]);
    const metadata = {
      version: crypto.randomUUID().replaceAll("-", ""),
      uploaded: Date.now(),
      http: storedHttpMetadata(options?.httpMetadata ?? {}),
      custom: Object.fromEntries(custom),
    };
    const size = await this.#blobs.write(String(key), metadata, chunksOf("R2 put", value ?? ""));
    return new R2Object(String(key), { metadata, size });
  }

  async delete(keys) {
    this.#blobs.delete([keys].flat().map(String));
  }

  /** Objects always have their metadata, so `include` changes nothing. */
  async list(options) {
    checkOptions("R2 list", options, ["prefix", "delimiter", "cursor", "startAfter", "limit", "include"]);
    const limit = pageLimit("R2 list", options?.limit);
    const entries = this.#entries(options ?? {});
    const page = entries.slice(0, limit);
    const keys = page.filter((entry) => !entry.isPrefix).map((entry) => entry.name);
    return {
      objects: keys.flatMap((key) => this.#head(key) ?? []),
      delimitedPrefixes: page.filter((entry) => entry.isPrefix).map((entry) => entry.name),
      truncated: entries.length > limit,
      ...(entries.length > limit && { cursor: encodeURIComponent(page.at(-1).name) }),
    };
  }

  async createMultipartUpload() {
    throw unsupported("createMultipartUpload of R2: give put a stream");
  }

  resumeMultipartUpload() {
    throw unsupported("resumeMultipartUpload of R2: give put a stream");
  }

  #head(key) {
    const stored = this.#blobs.open(key, false);
    return stored && new R2Object(key, stored);
  }

  /** The keys and common prefixes that follow the cursor, sorted. */
  #entries({ prefix, delimiter, cursor, startAfter }) {
    prefix ??= "";
    const after = decodeURIComponent(cursor ?? "");
    const entries = new Map();
    for (const key of this.#blobs.keys()) {
      if (!key.startsWith(prefix) || key <= (startAfter ?? "")) continue;
      const end = delimiter ? key.indexOf(delimiter, prefix.length) : -1;
      const name = end < 0 ? key : key.slice(0, end + delimiter.length);
      if (name > after) entries.set(name, { name, isPrefix: end >= 0 });
    }
    return [...entries.keys()].sort().map((name) => entries.get(name));
  }
}

class R2Object {
  constructor(key, { metadata, size }) {
    const { cacheExpiry } = metadata.http;
    this.key = key;
    this.size = size;
    this.version = metadata.version;
    this.etag = metadata.version;
    this.httpEtag = `"${metadata.version}"`;
    this.uploaded = new Date(metadata.uploaded);
    this.httpMetadata = { ...metadata.http, ...(cacheExpiry && { cacheExpiry: new Date(cacheExpiry) }) };
    this.customMetadata = metadata.custom;
    this.checksums = {};
    this.storageClass = "Standard";
  }

  writeHttpMetadata(headers) {
    for (const [field, header] of HTTP_FIELDS) {
      const value = this.httpMetadata[field];
      if (value !== undefined) headers.set(header, value instanceof Date ? value.toUTCString() : value);
    }
  }
}

class R2ObjectBody extends R2Object {
  #pieces;
  #body;
  #isUsed = false;

  constructor(key, stored, range) {
    super(key, stored);
    this.range = range;
    this.#pieces = stored.read(range.offset, range.length);
  }

  get body() {
    const next = () => {
      this.#isUsed = true;
      return this.#pieces.next();
    };
    return (this.#body ??= streamOf({ next }));
  }

  get bodyUsed() {
    return this.#isUsed;
  }

  async bytes() {
    if (this.#isUsed) throw new TypeError(`R2: the body of ${this.key} has been read already`);
    this.#isUsed = true;
    return concatenate(this.#pieces);
  }

  async arrayBuffer() {
    return bufferOf(await this.bytes());
  }

  async text() {
    return decoder.decode(await this.bytes());
  }

  async json() {
    return JSON.parse(await this.text());
  }

  async blob() {
    return new Blob([await this.bytes()], { type: this.httpMetadata.contentType ?? "" });
  }
}

/** The fields of an object or of `Headers`, as strings. */
function storedHttpMetadata(given) {
  const isHeaders = given instanceof Headers;
  if (!isHeaders)
    checkOptions(
      "httpMetadata",
      given,
      HTTP_FIELDS.map(([field]) => field),
    );
  const fields = HTTP_FIELDS.map(([field, header]) => [field, isHeaders ? given.get(header) : given[field]]);
  const text = (value) => (value instanceof Date ? value.toUTCString() : String(value));
  return Object.fromEntries(
    fields.filter(([, value]) => value != null).map(([field, value]) => [field, text(value)]),
  );
}

/** The `offset` and `length` that an `R2Range` or `Headers` select of `size` bytes. */
function rangeOf(given, size) {
  const range = given instanceof Headers ? parseRange(given.get("range")) : given;
  checkOptions("range", range, ["offset", "length", "suffix"]);
  const offset = range.suffix === undefined ? (range.offset ?? 0) : Math.max(size - range.suffix, 0);
  const length = Math.min(range.length ?? size, size - offset);
  if (!Number.isInteger(offset) || !Number.isInteger(length) || offset < 0 || length < Math.min(size, 1)) {
    throw new RangeError("R2 get: the range is not satisfiable");
  }
  return { offset, length };
}

/** RFC 9110 permits a server to ignore a header `Range`, as this does with several ranges. */
function parseRange(header) {
  const [, first, last] = /^bytes=(\d*)-(\d*)$/.exec(header ?? "") ?? [];
  if (!first) return last ? { suffix: Number(last) } : {};
  return { offset: Number(first), length: last ? Number(last) - Number(first) + 1 : undefined };
}

/** An `R2Conditional`, from one or from `Headers`. */
function conditionsOf(given) {
  if (!(given instanceof Headers)) {
    checkOptions("onlyIf", given, [
      "etagMatches",
      "etagDoesNotMatch",
      "uploadedBefore",
      "uploadedAfter",
      "secondsGranularity",
    ]);
    return given;
  }
  const time = (header) => Date.parse(given.get(header)) || undefined;
  return {
    etagMatches: given.get("if-match"),
    etagDoesNotMatch: given.get("if-none-match"),
    uploadedBefore: time("if-unmodified-since"),
    uploadedAfter: time("if-modified-since"),
    secondsGranularity: true,
  };
}

/** A condition on the ETag replaces that on the time, as in section 13.2.2 of RFC 9110. */
function holds(
  { etagMatches, etagDoesNotMatch, uploadedBefore, uploadedAfter, secondsGranularity },
  { etag, uploaded },
) {
  const matches = (list) =>
    list.split(",").some((tag) => ["*", etag].includes(tag.trim().replace(/^W\/|"/g, "")));
  const time = (date) => Math.floor(Number(date) / (secondsGranularity ? 1000 : 1));
  const isUnchanged = etagMatches
    ? matches(etagMatches)
    : !uploadedBefore || time(uploaded) <= time(uploadedBefore);
  const isNew = etagDoesNotMatch
    ? !matches(etagDoesNotMatch)
    : !uploadedAfter || time(uploaded) > time(uploadedAfter);
  return isUnchanged && isNew;
}
