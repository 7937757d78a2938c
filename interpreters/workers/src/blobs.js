// Objects with metadata in a container of `wasi:blobstore`, which has none.
//
// A blob is one line of metadata, the content, and its MD5, so that one write replaces all. The digest comes last because
// the content may be a stream. A blob without that line, which another program has written, is all content. No resource of
// the host stays open between two reads.

import { callHost, createHash, decoder, drop, encoder, host } from "./host.js";

const MAGIC = "naru-object-1 ";
const MAX_LINE_BYTES = 16 << 10;
/** The beginning of a blob, which has its random version. */
const REVISION_BYTES = 64;
/** An MD5 in hexadecimal digits. */
const DIGEST_BYTES = 32;
/** Four of the data store's chunks, so that no chunk is fetched for two pieces. */
const PIECE_BYTES = 4 * (255 << 10);
/** The names on a full page of the host's listing. */
const PAGE_NAMES = 1000;
/** The start of a listing must not be empty, have NUL, or be longer than 1,024 bytes. */
const MAX_START_CHARACTERS = 256;
/** A segment that the host refuses, or the escaped form of one. */
const SPECIAL_SEGMENT = /^%*\.{0,2}$/;
/** Begins a segment that is percent-encoded, because the host refuses control characters. */
const ENCODED_MARK = "%!";
/** The number of times that an object may be replaced while it is being opened. */
const OPEN_ATTEMPTS = 5;

export class Blobs {
  #name;
  #container;

  constructor(name) {
    this.#name = name;
  }

  /**
   * The object's `metadata`, its `revision` for `write`, the `size` and `md5` of its content, and `read(offset, length)`,
   * which yields parts of the content. `null` if it does not exist.
   * With `isForContent`, a small object takes a single read of the store.
   */
  open(key, isForContent) {
    const name = blobName(key);
    const firstBytes = isForContent ? PIECE_BYTES : MAX_LINE_BYTES;
    for (let attempt = 0; attempt < OPEN_ATTEMPTS; attempt++) {
      const first = this.#read(name, 0, firstBytes);
      if (!first) return null;
      const line = lineOf(first);
      const isWhole = first.length < firstBytes;
      const info = isWhole && line ? { size: first.length, createdAt: undefined } : this.#info(name);
      const isCurrent = () => (line ? this.#beginsWith(name, line) : isSameBlob(info, this.#info(name)));
      if (!info) continue;
      const metadata = line
        ? JSON.parse(decoder.decode(line).slice(MAGIC.length))
        : metadataOfForeignBlob(info);
      const start = line?.length ?? 0;
      const end = Math.max(info.size - (metadata.hasDigest ? DIGEST_BYTES : 0), start);
      const digest =
        metadata.hasDigest && (isWhole ? first.subarray(end) : this.#read(name, end, DIGEST_BYTES));
      if (isWhole ? info.size !== first.length : !isCurrent()) continue;
      return {
        metadata,
        revision: first.slice(0, REVISION_BYTES),
        size: end - start,
        md5: digest ? decoder.decode(digest) : undefined,
        read: (offset, length) =>
          this.#pieces(name, first, start + offset, start + offset + length, isCurrent),
      };
    }
    throw new Error(`R2: ${key} is being replaced: try again`);
  }

  /**
   * Creates or replaces an object, and returns its `metadata`, `size` and `md5`. `fields` go into the metadata. With an
   * `etag` among them, there is no `md5`.
   *
   * If `replaces` is a result of `open`, also `null`, the object must still be the same. Otherwise, this returns `null`.
   */
  async write(key, fields, chunks, replaces) {
    const version = crypto.randomUUID().replaceAll("-", "");
    const metadata = { version, uploaded: Date.now(), hasDigest: !fields.etag, ...fields };
    const line = encoder.encode(`${MAGIC}${JSON.stringify(metadata)}\n`);
    if (line.length > MAX_LINE_BYTES) throw new Error("R2 put: the metadata has more than 16 KiB");
    const hash = metadata.hasDigest ? createHash("md5") : undefined;
    const written = { metadata, size: 0, md5: undefined };
    try {
      await this.#upload(blobName(key), replaces, async (stream) => {
        writeAll(stream, line);
        for await (const chunk of chunks) {
          writeAll(stream, chunk);
          hash?.update(chunk);
          written.size += chunk.length;
        }
        written.md5 = hash?.digest("hex");
        writeAll(stream, encoder.encode(written.md5 ?? ""));
      });
    } catch (error) {
      if (replaces !== undefined && error?.message?.startsWith("R2 put: precondition failed")) return null;
      throw error;
    }
    return written;
  }

  delete(keys) {
    const [names, container] = [keys.map(blobName), this.#existing()];
    callHost("R2 delete", () => container?.deleteObjects(names));
  }

  /** Yields all keys, in no order. */
  *keys() {
    const container = this.#existing();
    if (!container) return;
    const listing = callHost("R2 list", () => container.listObjects());
    try {
      for (let names, isLast = false; !isLast;) {
        [names, isLast] = callHost("R2 list", () => listing.readStreamObjectNames(1000n));
        yield* names.map(keyOf);
      }
    } finally {
      drop(listing);
    }
  }

  /**
   * Yields lists of keys, of which each has all that sort after those of the lists before it and up to its own `end`. Together
   * they have all keys that begin with `prefix` and follow `after`, and may have others. The last has no `end`.
   * @param {string} prefix
   * @param {string} after
   * @returns {Generator<{ keys: string[], end?: string }>}
   */
  *keysInSteps(prefix, after) {
    const container = this.#existing();
    if (!container) return;
    const page = (/** @type {string} */ start) => callHost("R2 list", () => host().blobstore.listing.namesAfter(container, start));
    // An escaped segment begins with `%`, so only in the folders above a boundary can it be on the wrong side of that.
    const probed = new Set();
    const escapedAbove = (/** @type {string} */ boundary) => {
      const marks = ["", ...boundary.matchAll(/\//g).map(({ index }) => boundary.slice(0, index + 1))].map((folder) => `${folder}%`);
      return marks.filter((mark) => !probed.has(mark) && probed.add(mark)).flatMap((mark) => [...this.namesWithPrefix(mark, "")]);
    };
    let start = sortKey(after) > sortKey(prefix) ? validStart(after) : justBefore(prefix);
    let names;
    try {
      names = page(start);
    } catch (error) {
      if (!error.message.includes("a sorted listing needs")) throw error;
      return yield { keys: [...this.keys()] };
    }
    for (let escaped = after || prefix ? [...escapedAbove(start), ...escapedAbove(prefix)] : []; ; escaped = []) {
      start = names.at(-1);
      if (names.length < PAGE_NAMES || (!start.startsWith(prefix) && sortKey(start) > sortKey(prefix))) {
        return yield { keys: [...escaped, ...names].map(keyOf) };
      }
      yield { keys: [...escaped, ...names, ...escapedAbove(start)].map(keyOf), end: start };
      names = page(start);
    }
  }

  /**
   * Yields the names that begin with `prefix` and follow `after`, sorted. Only for keys that need no escaping.
   * @param {string} prefix
   * @param {string} after
   * @returns {Generator<string>}
   */
  *namesWithPrefix(prefix, after) {
    const container = this.#existing();
    const before = justBefore(prefix);
    for (let start = after > before ? after : before; container; ) {
      const names = callHost("R2 list", () => host().blobstore.listing.namesAfter(container, start));
      for (const name of names) {
        if (name.startsWith(prefix)) yield name;
        else if (sortKey(name) > sortKey(prefix)) return;
      }
      if (names.length < PAGE_NAMES) return;
      start = names.at(-1);
    }
  }

  /** Stores the blob that `fill` writes to a stream, unless it throws. */
  async #upload(name, replaces, fill) {
    const { blobstore, conditions, types } = host().blobstore;
    this.#container = this.#existing() ?? callHost("R2 put", () => blobstore.createContainer(this.#name));
    const value = types.OutgoingValue.newOutgoingValue();
    const stream = value.outgoingValueWriteBody();
    try {
      callHost("R2 put", () =>
        replaces === undefined
          ? this.#container.writeData(name, value)
          : conditions.writeDataIf(this.#container, name, value, replaces?.revision ?? null),
      );
      await fill(stream);
    } catch (error) {
      drop(stream);
      drop(value);
      throw error;
    }
    drop(stream);
    callHost("R2 put", () => types.OutgoingValue.finish(value));
  }

  /** The container, or `undefined` until the first write has created it. */
  #existing() {
    const { blobstore } = host().blobstore;
    return (this.#container ??= unlessMissing(() => blobstore.getContainer(this.#name)));
  }

  #read(name, offset, length) {
    const container = this.#existing();
    const value = unlessMissing(() => container?.getData(name, BigInt(offset), BigInt(offset + length - 1)));
    return (
      value && callHost("R2", () => host().blobstore.types.IncomingValue.incomingValueConsumeSync(value))
    );
  }

  #info(name) {
    const info = unlessMissing(() => this.#container.objectInfo(name));
    return info && { size: Number(info.size), createdAt: Number(info.createdAt) };
  }

  #beginsWith(name, line) {
    const bytes = this.#read(name, 0, line.length);
    return bytes?.length === line.length && bytes.every((byte, index) => byte === line[index]);
  }

  /** Yields the blob's bytes from `start` to before `end`. `first` has its beginning. */
  *#pieces(name, first, start, end, isCurrent) {
    if (start < Math.min(end, first.length)) yield first.subarray(start, end);
    for (let offset = Math.max(start, first.length); offset < end; offset += PIECE_BYTES) {
      const piece = this.#read(name, offset, Math.min(PIECE_BYTES, end - offset));
      if (!piece || !isCurrent()) throw new Error(`R2: ${keyOf(name)} was replaced while it was being read`);
      yield piece;
    }
  }
}

/** The result of `call`, or `undefined` if its container or object does not exist. */
function unlessMissing(call) {
  try {
    return callHost("R2", call);
  } catch (error) {
    if (/^R2: (container|object) not found$/.test(error.message)) return undefined;
    throw error;
  }
}

/** R2 sorts by the bytes of UTF-8. In UTF-16, surrogate pairs would come too early. */
export function sortKey(name) {
  return name.replace(/[\ud800-\udbff]/g, "\uffff$&");
}

/** A text that sorts before `prefix`, with few names between them. */
function justBefore(prefix) {
  const characters = [...prefix];
  const previous = (characters.pop()?.codePointAt(0) ?? 0) - 1;
  const end = previous < 0 ? "" : `${String.fromCodePoint(previous === 0xdfff ? 0xd7ff : previous)}\u{10ffff}`;
  return validStart(characters.join("") + end);
}

/** A text that the host takes as the start of a listing, and that skips no more names than `text`. No name has a control character. */
function validStart(text) {
  return [...text.split("\0")[0]].slice(0, MAX_START_CHARACTERS).join("") || "\x01";
}

function writeAll(stream, bytes) {
  try {
    for (let offset = 0; offset < bytes.length;) {
      const permitted = Number(stream.checkWrite());
      if (permitted === 0) stream.blockingFlush();
      else stream.write(bytes.subarray(offset, offset + permitted));
      offset += permitted;
    }
  } catch (error) {
    throw new Error(`R2 put: ${error.payload?.val?.toDebugString?.() ?? error.message}`);
  }
}

/** The line of metadata with its newline, or `undefined`. */
function lineOf(bytes) {
  const hasMagic = decoder.decode(bytes.subarray(0, MAGIC.length)) === MAGIC;
  const end = hasMagic ? bytes.subarray(0, MAX_LINE_BYTES).indexOf(0x0a) : -1;
  return end < 0 ? undefined : bytes.subarray(0, end + 1);
}

function isSameBlob(info, other) {
  return info.size === other?.size && info.createdAt === other.createdAt;
}

function metadataOfForeignBlob({ size, createdAt }) {
  return { version: `${createdAt}-${size}`, uploaded: createdAt * 1000, http: {}, custom: {} };
}

/** R2 permits keys such as `photos/` and `a/../b`. Their special segments get a leading `%`. */
function blobName(key) {
  const escape = (segment) => {
    if (SPECIAL_SEGMENT.test(segment)) return `%${segment}`;
    const isRefused = /\p{Cc}/u.test(segment) || segment.startsWith(ENCODED_MARK);
    return isRefused ? ENCODED_MARK + segment.replace(/[%\p{Cc}]/gu, encodeURIComponent) : segment;
  };
  return key.split("/").map(escape).join("/");
}

function keyOf(name) {
  const unescape = (segment) => {
    if (segment.startsWith(ENCODED_MARK)) return decodeURIComponent(segment.slice(ENCODED_MARK.length));
    return SPECIAL_SEGMENT.test(segment) ? segment.slice(1) : segment;
  };
  return name.split("/").map(unescape).join("/");
}
