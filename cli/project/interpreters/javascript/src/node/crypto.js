// The hashes, key derivation and random numbers of `node:crypto`.

import { hmac } from "@noble/hashes/hmac.js";
import { pbkdf2 as derivePbkdf2 } from "@noble/hashes/pbkdf2.js";
import { scrypt as deriveScrypt } from "@noble/hashes/scrypt.js";
import { view } from "../bytes.js";
import { hashOf } from "../crypto/common.js";
import * as source from "../crypto/random.js";
import { Buffer } from "./buffer.js";
import { withCallback } from "./callback.js";

export const webcrypto = globalThis.crypto;
export const { getRandomValues, randomUUID, subtle } = webcrypto;
export const { timingSafeEqual } = subtle;

const toBytes = (data, encoding) => view(typeof data === "string" ? Buffer.from(data, encoding) : data);
const findHash = (name) => hashOf(name.replace(/^sha-?/i, "SHA-"));

class Hash {
  #state;

  constructor(state) {
    this.#state = state;
  }

  update(data, encoding) {
    this.#state.update(toBytes(data, encoding));
    return this;
  }

  copy() {
    return new Hash(this.#state.clone());
  }

  digest(encoding = "buffer") {
    const digest = Buffer.from(this.#state.digest());
    return encoding === "buffer" ? digest : digest.toString(encoding);
  }
}

export const getHashes = () => ["md5", "sha1", "sha256", "sha384", "sha512"];
export const createHash = (name) => new Hash(findHash(name).create());
export const createHmac = (name, key) => new Hash(hmac.create(findHash(name), toBytes(key)));
export const hash = (name, data, encoding = "hex") => createHash(name).update(data).digest(encoding);

export const pbkdf2Sync = (password, salt, iterations, length, name) =>
  Buffer.from(derivePbkdf2(findHash(name), toBytes(password), toBytes(salt), { c: iterations, dkLen: length }));

export function scryptSync(password, salt, length, options = {}) {
  const { cost = 16384, blockSize = 8, parallelization = 1, N = cost, r = blockSize, p = parallelization } = options;
  return Buffer.from(deriveScrypt(toBytes(password), toBytes(salt), { N, r, p, dkLen: length }));
}

export const pbkdf2 = withCallback(pbkdf2Sync);
export const scrypt = withCallback(scryptSync);

export const randomBytes = (length, callback) =>
  callback ? withCallback(randomBytes)(length, callback) : Buffer.from(source.randomBytes(length));

export function randomFillSync(buffer, offset = 0, length) {
  const unit = buffer.BYTES_PER_ELEMENT ?? 1;
  const target = view(buffer).subarray(offset * unit, length === undefined ? undefined : (offset + length) * unit);
  target.set(source.randomBytes(target.length));
  return buffer;
}

export function randomInt(...args) {
  if (typeof args.at(-1) === "function") return withCallback(randomInt)(...args);
  const [min, max] = args.length > 1 ? args : [0, args[0]];
  if (!(min < max)) throw new RangeError("the maximum of randomInt must be above its minimum");
  // With 128 bits for a range of at most 54, the remainder has no bias that could be measured.
  return min + Number(BigInt(`0x${source.randomBytes(16).toHex()}`) % BigInt(max - min));
}
