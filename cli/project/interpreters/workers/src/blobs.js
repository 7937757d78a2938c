// Objects with metadata in a container of `wasi:blobstore`, which has none.
//
// A blob is one line of metadata and then the content, so that one write replaces both. A blob without that line, which
// another program has written, is all content. No resource of the host stays open between two reads.

import { callHost, decoder, drop, encoder, host } from "./host.js";

const MAGIC = "naru-object-1 ";
const MAX_LINE_BYTES = 16 << 10;
const PIECE_BYTES = 1 << 20;
/** A segment that the host refuses, or the escaped form of one. */
const SPECIAL_SEGMENT = /^%*\.{0,2}$/;
/** The number of times that an object may be replaced while it is being opened. */
const OPEN_ATTEMPTS = 5;

export class Blobs {
  #name;
  #container;

  constructor(name) {
    this.#name = name;
  }

  /**
   * The object's `metadata`, the `size` of its content, and `read(offset, length)`, which yields parts of the content.
   * `null` if it does not exist. With `isForContent`, a small object takes a single read of the store.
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
      if (!info || (isWhole ? info.size !== first.length : !isCurrent())) continue;
      const start = line?.length ?? 0;
      return {
        metadata: line ? JSON.parse(decoder.decode(line).slice(MAGIC.length)) : metadataOfForeignBlob(info),
        size: info.size - start,
        read: (offset, length) =>
          this.#pieces(name, first, start + offset, start + offset + length, isCurrent),
      };
    }
    throw new Error(`R2: ${key} is being replaced: try again`);
  }

  /** Creates or replaces an object, and returns the size of its content. `metadata` must differ from all earlier ones. */
  async write(key, metadata, chunks) {
    const line = encoder.encode(`${MAGIC}${JSON.stringify(metadata)}\n`);
    if (line.length > MAX_LINE_BYTES) throw new RangeError("R2 put: the metadata has more than 16 KiB");
    const { blobstore, types } = host().blobstore;
    const name = blobName(key);
    this.#container = this.#existing() ?? callHost("R2 put", () => blobstore.createContainer(this.#name));
    const value = types.OutgoingValue.newOutgoingValue();
    const stream = value.outgoingValueWriteBody();
    let size = 0;
    try {
      callHost("R2 put", () => this.#container.writeData(name, value));
      writeAll(stream, line);
      for await (const chunk of chunks) {
        writeAll(stream, chunk);
        size += chunk.length;
      }
    } catch (error) {
      drop(stream);
      drop(value);
      throw error;
    }
    drop(stream);
    callHost("R2 put", () => types.OutgoingValue.finish(value));
    return size;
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
  if (key === "") throw new TypeError("R2: the key is empty");
  return key
    .split("/")
    .map((segment) => (SPECIAL_SEGMENT.test(segment) ? `%${segment}` : segment))
    .join("/");
}

function keyOf(name) {
  return name
    .split("/")
    .map((segment) => (SPECIAL_SEGMENT.test(segment) ? segment.slice(1) : segment))
    .join("/");
}
