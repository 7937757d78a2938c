// The functions of `node:zlib` that take a whole input.

import * as fflate from "fflate";
import { view } from "../bytes.js";
import { Buffer } from "./buffer.js";
import { withCallback } from "./callback.js";

const CODECS = {
  gzip: fflate.gzipSync,
  gunzip: fflate.gunzipSync,
  deflate: fflate.zlibSync,
  inflate: fflate.unzlibSync,
  deflateRaw: fflate.deflateSync,
  inflateRaw: fflate.inflateSync,
  unzip: fflate.decompressSync,
};

export const zlib = {};

for (const [name, codec] of Object.entries(CODECS)) {
  const run = (data, { level = -1, dictionary, maxOutputLength = Infinity } = {}) => {
    const input = view(typeof data === "string" ? Buffer.from(data) : data);
    const output = codec(input, { level: level < 0 ? 6 : level, dictionary, mtime: 0 });
    if (output.length > maxOutputLength) throw new RangeError(`the output of ${name} exceeds maxOutputLength`);
    return Buffer.from(output.buffer, output.byteOffset, output.length);
  };
  zlib[`${name}Sync`] = run;
  zlib[name] = withCallback(run);
}
