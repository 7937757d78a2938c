// Prints src/keys.json: throw-away keys in each format, with Node.js's signature of "message".

const { subtle } = require("node:crypto");

const rsa = { modulusLength: 2048, publicExponent: Uint8Array.of(1, 0, 1), hash: "SHA-256" };
const algorithms = {
  rs256: { name: "RSASSA-PKCS1-v1_5", ...rsa },
  ps256: { name: "RSA-PSS", ...rsa, saltLength: 32 },
  es256: { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" },
  ed25519: { name: "Ed25519" },
};
const hex = (bytes) => Buffer.from(bytes).toString("hex");

async function describe([name, algorithm]) {
  const { privateKey, publicKey } = await subtle.generateKey(algorithm, true, ["sign", "verify"]);
  const key = {
    algorithm,
    jwk: await subtle.exportKey("jwk", privateKey),
    pkcs8: hex(await subtle.exportKey("pkcs8", privateKey)),
    spki: hex(await subtle.exportKey("spki", publicKey)),
    signature: hex(await subtle.sign(algorithm, privateKey, Buffer.from("message"))),
  };
  return [name, key];
}

Promise.all(Object.entries(algorithms).map(describe)).then((keys) =>
  console.log(JSON.stringify(Object.fromEntries(keys))),
);
