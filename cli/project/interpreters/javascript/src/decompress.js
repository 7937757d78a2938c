// Decompresses with pako. fflate, which compresses, accepts a wrong checksum and input that is cut off.

import { Inflate, Z_SYNC_FLUSH } from "pako";

/** zlib selects the format by the size of the window. */
export const WINDOW_BITS = { gzip: 31, deflate: 15, "deflate-raw": -15, "gzip-or-deflate": 47 };

const CHUNK_BYTES = 16 * 1024;

/** Passes its output to `onData`. Both methods throw a `TypeError` for damaged input. */
export class Decompressor {
  #options;
  #onData;
  #inflate;

  /** @param {Uint8Array} dictionary */
  constructor(windowBits, onData, dictionary = new Uint8Array()) {
    this.#options = { windowBits, dictionary, raw: windowBits < 0, chunkSize: CHUNK_BYTES };
    this.#onData = onData;
  }

  push(bytes) {
    if (bytes.length === 0) return;
    // A gzip file may have several members (RFC 1952, section 2.2).
    if (!this.#inflate || this.#inflate.ended) {
      this.#inflate = new Inflate(this.#options);
      this.#inflate.onData = this.#onData;
    }
    if (!this.#inflate.push(bytes, Z_SYNC_FLUSH)) {
      throw new TypeError(`the compressed data is damaged: ${this.#inflate.msg}`);
    }
  }

  finish() {
    if (!this.#inflate?.ended) throw new TypeError("the compressed data is cut off");
  }
}
