// The hashes and errors that all algorithms of Web Crypto share.

import { md5, sha1 } from "@noble/hashes/legacy.js";
import { sha256, sha384, sha512 } from "@noble/hashes/sha2.js";
import { unsupported } from "../unsupported.js";

const HASHES = { MD5: md5, "SHA-1": sha1, "SHA-256": sha256, "SHA-384": sha384, "SHA-512": sha512 };

export const nameOf = (algorithm) => String(algorithm?.name ?? algorithm).toUpperCase();

export function hashOf(algorithm) {
  const hash = HASHES[nameOf(algorithm)];
  if (!hash) throw unsupported(`the hash ${nameOf(algorithm)}`);
  return hash;
}

/** The member `hash` of a key's algorithm. */
export function hashMember(algorithm) {
  hashOf(algorithm);
  return { name: nameOf(algorithm) };
}

export const invalidKey = (reason) => new DOMException(`the key is invalid: ${reason}`, "DataError");

export const unsupportedFormat = (format, name) => unsupported(`the format "${format}" for this ${name} key`);

export function requireKeyType(jwk, type) {
  if (jwk.kty !== type) throw invalidKey(`its kty must be "${type}"`);
}

/** A JWK that names its algorithm must name one of `names`. */
export function requireKeyAlgorithm(jwk, ...names) {
  if (jwk.alg !== undefined && !names.includes(jwk.alg)) throw invalidKey(`its alg must be "${names[0]}"`);
}

export const equalBytes = (a, b) =>
  a.length === b.length && a.reduce((difference, byte, index) => difference | (byte ^ b[index]), 0) === 0;
