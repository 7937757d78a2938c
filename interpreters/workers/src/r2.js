// A container of blobs with the methods of R2: https://developers.cloudflare.com/r2/api/workers/workers-api-reference/

import { Blobs, sortKey } from "./blobs.js";
import { chunksOf } from "./host.js";
import { R2MultipartUpload } from "./r2-multipart.js";
import { R2Object, R2ObjectBody } from "./r2-object.js";
import {
  checkedKey,
  checkedOptions,
  checksumsOf,
  conditionOf,
  metadataOf,
  r2Error,
  rangeOf,
  verify,
} from "./r2-options.js";

const MAX_PAGE_ENTRIES = 1000;
/** The number of times that a conditional write begins while other writers replace its object. */
const PUT_ATTEMPTS = 5;

export class R2Bucket {
  #blobs;
  #uploads;

  constructor(container) {
    this.#blobs = new Blobs(container);
    // No name of a bucket has a dot.
    this.#uploads = new Blobs(`${container}.uploads`);
  }

  async head(key) {
    const name = checkedKey(key);
    const stored = this.#blobs.open(name, false);
    return stored && new R2Object(name, stored, rangeOf(undefined, stored.size));
  }

  /** If a condition of `onlyIf` fails, the result has no body. */
  async get(key, options) {
    const [name, { onlyIf, range }] = [checkedKey(key), checkedOptions(options)];
    const holds = conditionOf(onlyIf);
    const stored = this.#blobs.open(name, true);
    if (!stored) return null;
    const object = holds && new R2Object(name, stored, rangeOf(undefined, stored.size));
    return holds && !holds(object) ? object : new R2ObjectBody(name, stored, rangeOf(range, stored.size));
  }

  /** Returns `null` if a condition of `onlyIf` fails. The test and the write are atomic. */
  async put(key, value, options) {
    const [name, settings] = [checkedKey(key), checkedOptions(options)];
    const [holds, checksums] = [conditionOf(settings.onlyIf), checksumsOf(settings)];
    const fields = { ...metadataOf(settings), checksums };
    const chunks = chunksOf("R2 put", value ?? "");
    // A stream can be read only once.
    for (let attemptsLeft = Array.isArray(chunks) ? PUT_ATTEMPTS : 1; ; attemptsLeft--) {
      const current = holds && this.#blobs.open(name, false);
      if (holds && !holds(current && new R2Object(name, current))) return null;
      if (attemptsLeft === 0)
        throw r2Error("TooManyRequests", `another request has replaced ${name}: try again`);
      const written = await this.#blobs.write(name, fields, verify(chunks, checksums), current);
      if (written) return new R2Object(name, written);
    }
  }

  async delete(keys) {
    this.#blobs.delete([keys].flat().map(checkedKey));
  }

  /** Objects always have their metadata, so `include` changes nothing. */
  async list(options) {
    const settings = checkedOptions(options);
    const limit = Math.trunc(settings.limit ?? MAX_PAGE_ENTRIES);
    if (!(limit >= 1 && limit <= MAX_PAGE_ENTRIES))
      throw r2Error("InvalidMaxKeys", `the limit must be from 1 to ${MAX_PAGE_ENTRIES}`);
    const entries = this.#entries(settings, limit);
    const page = entries.slice(0, limit);
    const objects = page.flatMap(({ name, isPrefix }) => {
      const stored = !isPrefix && this.#blobs.open(name, false);
      return stored ? new R2Object(name, stored) : [];
    });
    return {
      objects,
      delimitedPrefixes: page.filter((entry) => entry.isPrefix).map((entry) => entry.name),
      truncated: entries.length > limit,
      ...(entries.length > limit && { cursor: Buffer.from(`>${page.at(-1).name}`).toString("hex") }),
    };
  }

  async createMultipartUpload(key, options) {
    const [name, fields] = [checkedKey(key), metadataOf(checkedOptions(options))];
    return this.resumeMultipartUpload(name, await R2MultipartUpload.begin(this.#uploads, name, fields));
  }

  resumeMultipartUpload(key, uploadId) {
    return new R2MultipartUpload(this.#blobs, this.#uploads, checkedKey(key), `${uploadId}`);
  }

  /** The keys and common prefixes that follow the cursor, sorted. If there are more than `limit`, only those first ones are certain. */
  #entries({ prefix, delimiter, cursor, startAfter }, limit) {
    prefix = `${prefix ?? ""}`.toWellFormed();
    const lastKey = startAfter == null ? undefined : sortKey(`${startAfter}`);
    const after = cursor ? Buffer.from(cursor, "hex").toString().slice(1) : "";
    const lastName = cursor ? sortKey(after) : undefined;
    const entries = new Map();
    // After a common prefix, the listing goes on behind all of its keys.
    const isCommon = delimiter && after.includes(delimiter, prefix.length);
    const start = cursor ? `${after}${isCommon ? "\u{10ffff}" : ""}` : `${startAfter ?? ""}`.toWellFormed();
    for (const { keys, end } of this.#blobs.keysInSteps(prefix, start)) {
      for (const key of keys) {
        if (!key.startsWith(prefix) || (lastKey !== undefined && sortKey(key) <= lastKey)) continue;
        const length = delimiter ? key.indexOf(delimiter, prefix.length) : -1;
        const name = length < 0 ? key : key.slice(0, length + delimiter.length);
        const position = sortKey(name);
        if (lastName === undefined || position > lastName) entries.set(position, { name, isPrefix: length >= 0 });
      }
      const last = end && sortKey(end);
      if (last && entries.size > limit && entries.keys().filter((position) => position <= last).toArray().length > limit) break;
    }
    return [...entries.keys()].sort().map((position) => entries.get(position));
  }
}
