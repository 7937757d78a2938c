// Keys in PEM, with signatures and a ciphertext of "message" from OpenSSL, which stands in for a peer.

import { constants, generateKeyPairSync, publicEncrypt, sign } from "node:crypto";
import { rootCertificates } from "node:tls";

const message = Buffer.from("message");

function pair(type, options, hash) {
  const { privateKey, publicKey } = generateKeyPairSync(type, options);
  const signWith = (extra) => sign(hash, message, { key: privateKey, ...extra }).toString("hex");
  return {
    private: privateKey.export({ format: "pem", type: "pkcs8" }),
    public: publicKey.export({ format: "pem", type: "spki" }),
    peer: type !== "rsa" && generateKeyPairSync(type, options).publicKey.export({ format: "pem", type: "spki" }),
    ...(type !== "x25519" && { signature: signWith({ dsaEncoding: "ieee-p1363" }), derSignature: signWith() }),
    ...(type === "rsa" && {
      pssSignature: signWith({ padding: constants.RSA_PKCS1_PSS_PADDING, saltLength: 20 }),
      ciphertext: publicEncrypt({ key: publicKey, oaepHash: hash }, message).toString("hex"),
    }),
  };
}

export default () => ({
  RSA: pair("rsa", { modulusLength: 2048 }, "sha256"),
  ...Object.fromEntries(
    ["P-256", "P-384", "P-521"].map((namedCurve) => [namedCurve, pair("ec", { namedCurve }, "sha256")]),
  ),
  Ed25519: pair("ed25519"),
  X25519: pair("x25519"),
  certificate: rootCertificates[0],
});
