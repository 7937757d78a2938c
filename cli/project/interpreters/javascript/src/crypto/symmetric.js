// The algorithms of Web Crypto with secret keys. A key's material is its bytes.

import { aeskw, cbc, ctr, gcm } from "@noble/ciphers/aes.js";
import { hkdf } from "@noble/hashes/hkdf.js";
import { hmac } from "@noble/hashes/hmac.js";
import { pbkdf2 } from "@noble/hashes/pbkdf2.js";
import { decodeBase64Url, encodeBase64Url, view } from "../bytes.js";
import { unsupported } from "../unsupported.js";
import {
  equalBytes,
  hashMember,
  hashOf,
  invalidKey,
  requireKeyAlgorithm,
  requireKeyType,
  unsupportedFormat,
} from "./common.js";
import { randomBytes } from "./random.js";

/** `describe` checks a key, and returns the members of its algorithm. */
const secretKeys = (name, usages, describe, jwkAlgorithm) => ({
  name,
  usages: { secret: usages },
  importKey(params, format, data) {
    if (format === "jwk") requireKeyType(data, "oct");
    else if (format !== "raw") throw unsupportedFormat(format, name);
    const material = format === "jwk" ? decodeBase64Url(data.k) : data;
    const algorithm = describe(params, material.length * 8);
    if (format === "jwk" && jwkAlgorithm) requireKeyAlgorithm(data, jwkAlgorithm(algorithm));
    return { type: "secret", algorithm, material };
  },
  exportKey(format, { algorithm, material }) {
    if (format === "jwk") return { kty: "oct", k: encodeBase64Url(material), alg: jwkAlgorithm(algorithm) };
    if (format !== "raw") throw unsupportedFormat(format, name);
    return material;
  },
});

/** Makes an algorithm able to generate keys, and to be the target of `deriveKey`. */
const withKeyLength = (algorithm, keyLength) => ({
  ...algorithm,
  keyLength,
  generateKey: (params) => [algorithm.importKey(params, "raw", randomBytes(keyLength(params) / 8))],
});

function describeHmac(params, length) {
  if (length === 0) throw invalidKey("it is empty");
  return { hash: hashMember(params.hash), length };
}

const signHmac = (_, { algorithm, material }, data) => hmac(hashOf(algorithm.hash), material, data);

const HMAC = withKeyLength(
  {
    ...secretKeys("HMAC", ["sign", "verify"], describeHmac, ({ hash }) => hash.name.replace("SHA-", "HS")),
    sign: signHmac,
    verify: (params, key, signature, data) => equalBytes(signHmac(params, key, data), signature),
  },
  (params) => params.length ?? hashOf(params.hash).blockLen * 8,
);

function describeAes(_, length) {
  if (![128, 192, 256].includes(length)) throw invalidKey("it must have 128, 192 or 256 bits");
  return { length };
}

function aes(mode, cipher) {
  const usages = mode === "KW" ? ["wrapKey", "unwrapKey"] : ["encrypt", "decrypt", "wrapKey", "unwrapKey"];
  const algorithm = {
    ...secretKeys(`AES-${mode}`, usages, describeAes, ({ length }) => `A${length}${mode}`),
    encrypt: (params, { material }, data) => cipher(material, params, data).encrypt(data),
    decrypt: (params, { material }, data) => cipher(material, params, data).decrypt(data),
  };
  return withKeyLength(algorithm, (params) => describeAes(params, params.length).length);
}

function gcmCipher(key, { iv, additionalData, tagLength = 128 }) {
  if (tagLength !== 128) throw unsupported(`AES-GCM with a tagLength of ${tagLength}`);
  return gcm(key, view(iv), additionalData ? view(additionalData) : undefined);
}

/** The package counts with all 128 bits, which is the same as long as the counter's own bits do not overflow. */
function ctrCipher(key, { counter, length }, data) {
  const limit = 1n << BigInt(length);
  const end = (BigInt(`0x${view(counter).toHex()}`) % limit) + BigInt(Math.ceil(data.length / 16));
  if (length < 128 && end > limit) throw unsupported("AES-CTR with a counter that wraps around");
  return ctr(key, view(counter));
}

const derivation = (name, derive) => ({
  ...secretKeys(name, ["deriveBits", "deriveKey"], () => ({})),
  exportKey: undefined,
  deriveBits(params, { material }, length) {
    if (typeof length !== "number" || length % 8 !== 0) throw new Error("the length must be a multiple of 8");
    return derive(hashOf(params.hash), material, view(params.salt), params, length / 8);
  },
});

export const symmetricAlgorithms = [
  HMAC,
  aes("GCM", gcmCipher),
  aes("CBC", (key, { iv }) => cbc(key, view(iv))),
  aes("CTR", ctrCipher),
  aes("KW", (key) => aeskw(key)),
  derivation("PBKDF2", (hash, key, salt, { iterations }, dkLen) => pbkdf2(hash, key, salt, { c: iterations, dkLen })),
  derivation("HKDF", (hash, key, salt, { info }, length) => hkdf(hash, key, salt, view(info), length)),
];
