// The RSA algorithms of Web Crypto. A key's material has the members of its JWK, as big integers.

import { invert } from "@noble/curves/abstract/modular.js";
import { bitLen, bytesToNumberBE, numberToVarBytesBE } from "@noble/curves/utils.js";
import {
  IFCPrimes,
  OAEP,
  PKCS1_SHA1,
  PKCS1_SHA256,
  PKCS1_SHA384,
  PKCS1_SHA512,
  PSS,
  mgf1,
} from "micro-rsa-dsa-dh/rsa.js";
import { decodeBase64Url, encodeBase64Url, view } from "../bytes.js";
import { hashMember, hashOf, requireKeyAlgorithm, requireKeyType, unsupportedFormat } from "./common.js";
import * as der from "./der.js";

const IDENTIFIER = "06092a864886f70d0101010500";
// The members in the order of RFC 8017, appendix A.1. A private key begins with a version there.
const PUBLIC_MEMBERS = ["n", "e"];
const PRIVATE_MEMBERS = ["n", "e", "d", "p", "q", "dp", "dq", "qi"];
const PKCS1 = { "SHA-1": PKCS1_SHA1, "SHA-256": PKCS1_SHA256, "SHA-384": PKCS1_SHA384, "SHA-512": PKCS1_SHA512 };

function toKey(params, material) {
  const [modulusLength, publicExponent] = [bitLen(material.n), numberToVarBytesBE(material.e)];
  const algorithm = { modulusLength, publicExponent, hash: hashMember(params.hash) };
  return { type: material.d ? "private" : "public", algorithm, material };
}

const fromMembers = (members, read) =>
  Object.fromEntries(members.map((member, index) => [member, bytesToNumberBE(read(member, index))]));

function encodeInteger(number) {
  const bytes = numberToVarBytesBE(number);
  return der.encode(der.INTEGER, bytes[0] & 0x80 ? [0] : [], bytes);
}

const rsaKeys = (name, usages, jwkAlgorithm) => ({
  name,
  usages,
  generateKey(params) {
    const e = bytesToNumberBE(view(params.publicExponent));
    let p, q;
    // The product of two primes may be one bit short.
    do ({ p, q } = IFCPrimes(params.modulusLength, e));
    while (bitLen(p * q) !== params.modulusLength);
    const [n, d] = [p * q, invert(e, (p - 1n) * (q - 1n))];
    const secrets = { d, p, q, dp: d % (p - 1n), dq: d % (q - 1n), qi: invert(q, p) };
    return [toKey(params, { n, e }), toKey(params, { n, e, ...secrets })];
  },
  importKey(params, format, data) {
    if (format === "jwk") {
      requireKeyType(data, "RSA");
      requireKeyAlgorithm(data, jwkAlgorithm(hashMember(params.hash).name.replace("SHA-", "")));
      const read = (member) => decodeBase64Url(data[member]);
      return toKey(params, fromMembers(data.d ? PRIVATE_MEMBERS : PUBLIC_MEMBERS, read));
    }
    if (format !== "spki" && format !== "pkcs8") throw unsupportedFormat(format, name);
    const [members, first] = format === "spki" ? [PUBLIC_MEMBERS, 0] : [PRIVATE_MEMBERS, 1];
    const tags = Array(first + members.length).fill(der.INTEGER);
    const integers = der.decodeSequence(der.unwrap(format, IDENTIFIER, data), ...tags);
    const read = (_, index) => integers[first + index];
    return toKey(params, fromMembers(members, read));
  },
  exportKey(format, { type, algorithm, material }) {
    const members = type === "private" ? PRIVATE_MEMBERS : PUBLIC_MEMBERS;
    if (format === "jwk") {
      const entries = members.map((member) => [member, encodeBase64Url(numberToVarBytesBE(material[member]))]);
      return { kty: "RSA", alg: jwkAlgorithm(algorithm.hash.name.replace("SHA-", "")), ...Object.fromEntries(entries) };
    }
    if (format !== (type === "private" ? "pkcs8" : "spki")) throw unsupportedFormat(format, name);
    const integers = [...(type === "private" ? [0n] : []), ...members.map((member) => material[member])];
    return der.wrap(format, IDENTIFIER, der.encode(der.SEQUENCE, ...integers.map(encodeInteger)));
  },
});

const signing = (name, prefix, scheme) => ({
  ...rsaKeys(name, { public: ["verify"], private: ["sign"] }, (bits) => prefix + bits),
  sign: (params, { algorithm, material }, data) => scheme(algorithm.hash, params).sign(material, data),
  verify(params, { algorithm, material }, signature, data) {
    const verifier = scheme(algorithm.hash, params);
    try {
      return verifier.verify(material, data, signature);
    } catch {
      return false; // The package throws for a malformed signature.
    }
  },
});

const oaep = ({ hash }, { label }) => OAEP(hashOf(hash), mgf1(hashOf(hash)), label ? view(label) : undefined);
const OAEP_USAGES = { public: ["encrypt", "wrapKey"], private: ["decrypt", "unwrapKey"] };

export const rsaAlgorithms = [
  signing("RSASSA-PKCS1-v1_5", "RS", (hash) => PKCS1[hash.name]),
  signing("RSA-PSS", "PS", (hash, { saltLength }) => PSS(hashOf(hash), mgf1(hashOf(hash)), saltLength)),
  {
    ...rsaKeys("RSA-OAEP", OAEP_USAGES, (bits) => (bits === "1" ? "RSA-OAEP" : `RSA-OAEP-${bits}`)),
    encrypt: (params, { algorithm, material }, data) => oaep(algorithm, params).encrypt(material, data),
    decrypt(params, { algorithm, material }, data) {
      const scheme = oaep(algorithm, params);
      try {
        return scheme.decrypt(material, data);
      } catch {
        throw new Error("the ciphertext is invalid"); // The reason would help an attacker (RFC 8017, section 7.1.2).
      }
    },
  },
];
