// The algorithms of Web Crypto on elliptic curves. A key's material is `{ point, secret }`, as bytes.

import { ed25519, x25519 } from "@noble/curves/ed25519.js";
import { p256, p384, p521 } from "@noble/curves/nist.js";
import { concat, decodeBase64Url, encodeBase64Url } from "../bytes.js";
import { unsupported } from "../unsupported.js";
import { hashOf, invalidKey, requireKeyAlgorithm, requireKeyType, unsupportedFormat } from "./common.js";
import * as der from "./der.js";

/** The `alg` of a JWK for signatures, by curve (RFC 7518, RFC 8037 and RFC 9864). */
const SIGNATURE_NAMES = { "P-256": ["ES256"], "P-384": ["ES384"], "P-521": ["ES512"], Ed25519: ["Ed25519", "EdDSA"] };

/** The tag of the public key in an ECPrivateKey (RFC 5915). */
const PUBLIC_KEY_TAG = 0xa1;

const nistCurve = (name, math, oid) => ({
  name,
  math,
  keyType: "EC",
  identifier: `06072a8648ce3d0201${oid}`,
  publicKey: (secret) => math.getPublicKey(secret, false),
  checkPoint: (point) => math.Point.fromBytes(point).toBytes(false),
  pointFromJwk: ({ x, y }) => concat([[4], decodeBase64Url(x), decodeBase64Url(y)]),
  pointToJwk(point) {
    const middle = (point.length + 1) / 2;
    return { x: encodeBase64Url(point.subarray(1, middle)), y: encodeBase64Url(point.subarray(middle)) };
  },
  decodeSecret: (bytes) => der.decodeSequence(bytes, der.INTEGER, der.OCTET_STRING)[1],
  encodeSecret({ point, secret }) {
    const publicKey = der.encode(PUBLIC_KEY_TAG, der.encode(der.BIT_STRING, [0], point));
    return der.encode(der.SEQUENCE, der.encode(der.INTEGER, [1]), der.encode(der.OCTET_STRING, secret), publicKey);
  },
  sharedSecret: (secret, point) => math.getSharedSecret(secret, point).slice(1),
});

/** A curve of RFC 8410. */
const curve25519 = (name, math, identifier) => ({
  name,
  math,
  keyType: "OKP",
  identifier,
  publicKey: (secret) => math.getPublicKey(secret),
  checkPoint(point) {
    if (point.length !== 32) throw invalidKey("it must have 32 bytes");
    return point;
  },
  pointFromJwk: ({ x }) => decodeBase64Url(x),
  pointToJwk: (point) => ({ x: encodeBase64Url(point) }),
  decodeSecret: (bytes) => der.decode(bytes, der.OCTET_STRING)[0],
  encodeSecret: ({ secret }) => der.encode(der.OCTET_STRING, secret),
  sharedSecret: (secret, point) => math.getSharedSecret(secret, point),
});

const NIST_CURVES = [
  nistCurve("P-256", p256, "06082a8648ce3d030107"),
  nistCurve("P-384", p384, "06052b81040022"),
  nistCurve("P-521", p521, "06052b81040023"),
];

// The first multiplication builds a table, which takes a second. This puts those of the usual curves in the snapshot.
for (const { Point } of [p256, ed25519]) Point.BASE.multiplyUnsafe(2n);

/** Without `fixedCurve`, the parameter `namedCurve` chooses one. */
function curveKeys(name, usages, fixedCurve) {
  const curveOf = ({ namedCurve }) => {
    const curve = fixedCurve ?? NIST_CURVES.find((candidate) => candidate.name === namedCurve);
    if (!curve) throw unsupported(`the curve ${namedCurve}`);
    return curve;
  };
  const key = (type, curve, material) => ({
    type,
    algorithm: fixedCurve ? {} : { namedCurve: curve.name },
    material: { ...material, curve },
  });
  const publicKey = (curve, point) => key("public", curve, { point: curve.checkPoint(point) });
  const privateKey = (curve, secret) => key("private", curve, { point: curve.publicKey(secret), secret });
  return {
    name,
    usages,
    generateKey(params) {
      const curve = curveOf(params);
      const generated = privateKey(curve, curve.math.utils.randomSecretKey());
      return [publicKey(curve, generated.material.point), generated];
    },
    importKey(params, format, data) {
      const curve = curveOf(params);
      if (format === "raw") return publicKey(curve, data);
      if (format === "spki") return publicKey(curve, der.unwrap(format, curve.identifier, data));
      if (format === "pkcs8") return privateKey(curve, curve.decodeSecret(der.unwrap(format, curve.identifier, data)));
      if (format !== "jwk") throw unsupportedFormat(format, name);
      requireKeyType(data, curve.keyType);
      if (data.crv !== curve.name) throw invalidKey(`its crv must be "${curve.name}"`);
      if (usages.public.includes("verify")) requireKeyAlgorithm(data, ...SIGNATURE_NAMES[curve.name]);
      return data.d ? privateKey(curve, decodeBase64Url(data.d)) : publicKey(curve, curve.pointFromJwk(data));
    },
    exportKey(format, { material }) {
      const { curve, point, secret } = material;
      if (format === "raw" && !secret) return point;
      if (format === "spki" && !secret) return der.wrap(format, curve.identifier, point);
      if (format === "pkcs8" && secret) return der.wrap(format, curve.identifier, curve.encodeSecret(material));
      if (format !== "jwk") throw unsupportedFormat(format, name);
      const jwk = { kty: curve.keyType, crv: curve.name, ...curve.pointToJwk(point) };
      return secret ? { ...jwk, d: encodeBase64Url(secret) } : jwk;
    },
  };
}

const SIGNING = { public: ["verify"], private: ["sign"] };
const AGREEMENT = { public: [], private: ["deriveBits", "deriveKey"] };
// Web Crypto accepts both forms of a signature, and the caller chooses the hash.
const ECDSA_OPTIONS = { prehash: false, lowS: false };

function deriveBits({ peer }, { material: { curve, secret } }, length) {
  if (peer?.type !== "public" || peer.material.curve !== curve) {
    throw new DOMException("the parameter public must be a public key on the same curve", "InvalidAccessError");
  }
  const shared = curve.sharedSecret(secret, peer.material.point);
  const bytes = (length ?? shared.length * 8) / 8;
  if (!Number.isInteger(bytes) || bytes > shared.length) throw new Error(`cannot derive ${length} bits`);
  return shared.subarray(0, bytes);
}

export const curveAlgorithms = [
  {
    ...curveKeys("ECDSA", SIGNING),
    sign: ({ hash }, { material: { curve, secret } }, data) =>
      curve.math.sign(hashOf(hash)(data), secret, ECDSA_OPTIONS),
    verify: ({ hash }, { material: { curve, point } }, signature, data) =>
      signature.length === point.length - 1 && curve.math.verify(signature, hashOf(hash)(data), point, ECDSA_OPTIONS),
  },
  {
    ...curveKeys("Ed25519", SIGNING, curve25519("Ed25519", ed25519, "06032b6570")),
    sign: (_, { material }, data) => ed25519.sign(data, material.secret),
    verify: (_, { material }, signature, data) =>
      signature.length === 64 && ed25519.verify(signature, data, material.point, { zip215: false }),
  },
  { ...curveKeys("ECDH", AGREEMENT), deriveBits },
  { ...curveKeys("X25519", AGREEMENT, curve25519("X25519", x25519, "06032b656e")), deriveBits },
];
