// The functions of `node:zlib` that take a whole input.

import { deflateSync, gzipSync, zlibSync } from "fflate";
import { view } from "../bytes.js";
import { Decompressor, WINDOW_BITS } from "../decompress.js";
import { Buffer } from "./buffer.js";
import { withCallback } from "./callback.js";

function compressing(compress) {
  return (input, { level = -1, dictionary = undefined }, onData) =>
    onData(compress(input, { level: level < 0 ? 6 : level, dictionary, mtime: 0 }));
}

function decompressing(format) {
  return (input, { dictionary = undefined }, onData) => {
    const decompressor = new Decompressor(WINDOW_BITS[format], onData, dictionary && view(dictionary));
    decompressor.push(input);
    decompressor.finish();
  };
}

const CODECS = {
  gzip: compressing(gzipSync),
  gunzip: decompressing("gzip"),
  deflate: compressing(zlibSync),
  inflate: decompressing("deflate"),
  deflateRaw: compressing(deflateSync),
  inflateRaw: decompressing("deflate-raw"),
  unzip: decompressing("gzip-or-deflate"),
};

export const zlib = {};

for (const [name, codec] of Object.entries(CODECS)) {
  const run = (data, options = {}) => {
    const chunks = [];
    let remaining = options.maxOutputLength ?? Infinity;
    codec(view(typeof data === "string" ? Buffer.from(data) : data), options, (chunk) => {
      remaining -= chunk.length;
      if (remaining < 0) throw new RangeError(`the output of ${name} exceeds maxOutputLength`);
      chunks.push(chunk);
    });
    return Buffer.concat(chunks);
  };
  zlib[`${name}Sync`] = run;
  zlib[name] = withCallback(run);
}
