// `node:buffer`: the package buffer, which lacks the encoding base64url.

import { Buffer } from "buffer";
import { encodeBase64Url } from "../bytes.js";

export { Buffer, INSPECT_MAX_BYTES, SlowBuffer, kMaxLength } from "buffer";

const { toString } = Buffer.prototype;

Buffer.prototype.toString = function (encoding, start, end) {
  if (encoding === "base64url") return encodeBase64Url(this.subarray(start, end));
  return toString.call(this, encoding, start, end);
};

// The package's decoder of base64 accepts both alphabets.
for (const [owner, name] of [
  [Buffer, "from"],
  [Buffer, "byteLength"],
  [Buffer, "isEncoding"],
  [Buffer.prototype, "write"],
]) {
  const original = owner[name];
  const encodingFrom = name === "isEncoding" ? 0 : 1;
  owner[name] = function (...args) {
    if (args.length > encodingFrom && args.at(-1) === "base64url") args[args.length - 1] = "base64";
    return original.apply(this, args);
  };
}
