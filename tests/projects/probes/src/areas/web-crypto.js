// `crypto.subtle`. The keys are those of servers/keys.mjs.

import { attempt, each } from "../support.js";

const { subtle } = crypto;
const hash = "SHA-256";
const HASHES = ["MD5", "SHA-1", hash, "SHA-384", "SHA-512"];
const NIST_CURVES = ["P-256", "P-384", "P-521"];
const message = Buffer.from("message");

const bytes = (length, value = 7) => new Uint8Array(length).fill(value);
const fromHex = (text) => Uint8Array.fromHex(text);
const derOf = (pem) => Uint8Array.fromBase64(pem.replace(/-----.*/g, ""));
const secret = (algorithm, usages, length = 32) =>
  subtle.importKey("raw", bytes(length), algorithm, !usages[0]?.startsWith("derive"), usages);
const members = ({ type, extractable, algorithm, usages }) => ({ type, extractable, algorithm, usages });
const exportAs = async (format, key) =>
  format === "jwk" ? JSON.parse(JSON.stringify(await subtle.exportKey(format, key))) : subtle.exportKey(format, key);

const importPair = async (pems, algorithm, privateUsages, publicUsages) => ({
  privateKey: await subtle.importKey("pkcs8", derOf(pems.private), algorithm, true, privateUsages),
  publicKey: await subtle.importKey("spki", derOf(pems.public), algorithm, true, publicUsages),
});

async function signAndVerify(algorithm, { privateKey, publicKey }, others = []) {
  const signature = new Uint8Array(await subtle.sign(algorithm, privateKey, message));
  const candidates = [signature, signature.toReversed(), bytes(signature.length, 0), ...others];
  const isRandom = algorithm.name === "ECDSA" || algorithm.saltLength > 0;
  const verdicts = await each(candidates, (candidate) => subtle.verify(algorithm, publicKey, candidate, message));
  return { signature: isRandom ? signature.length : signature, verdicts };
}

const checkSignatures = async (algorithm, pems, foreign = pems.signature) =>
  signAndVerify(algorithm, await importPair(pems, algorithm, ["sign"], ["verify"]), [fromHex(foreign)]);

const checkCipher = (name, defaults, variants) =>
  each(variants, async ({ keyLength, dataLength = 40, ...variant }) => {
    const [key, params] = [await secret(name, ["encrypt", "decrypt"], keyLength), { name, ...defaults, ...variant }];
    const sealed = new Uint8Array(await subtle.encrypt(params, key, bytes(dataLength)));
    const inputs = [sealed, sealed.toReversed(), sealed.subarray(0, 3)];
    return [sealed, ...(await each(inputs, (input) => subtle.decrypt(params, key, input)))];
  });
const SIZES = [{}, { keyLength: 16 }, { keyLength: 24 }, { dataLength: 0 }, { dataLength: 32 }];

const derive = async (name, { length = 520, ...params }) =>
  subtle.deriveBits({ name, hash, salt: message, ...params }, await secret(name, ["deriveBits"]), length);

export const probes = {
  digest: () => each([...HASHES, { name: "sha-1" }, "SHA-224", "none"], (name) => subtle.digest(name, message)),
  digestInputs: () =>
    each([bytes(0), bytes(1 << 20), new DataView(bytes(9).buffer, 2, 3), bytes(3).buffer, null], (data) =>
      subtle.digest(hash, data),
    ),
  async digestStream() {
    const stream = new crypto.DigestStream("SHA-384");
    await new Response(bytes(70_000)).body.pipeTo(stream);
    return [await stream.digest, stream.bytesWritten];
  },
  random: () =>
    each([
      () => /^\w{8}-\w{4}-4\w{3}-[89ab]\w{3}-\w{12}$/.test(crypto.randomUUID()),
      () => new Set(crypto.getRandomValues(new BigUint64Array(9))).size,
      () => crypto.getRandomValues(bytes(65537)),
      () => crypto.getRandomValues(new Float32Array(1)),
    ]),
  timingSafeEqual: () => each([bytes(4), bytes(4, 0), bytes(3)], (other) => subtle.timingSafeEqual(bytes(4), other)),
  hmac: () =>
    each(HASHES, async (hash) => {
      const key = await secret({ name: "HMAC", hash }, ["sign", "verify"], 200);
      return [members(key), await signAndVerify("HMAC", { privateKey: key, publicKey: key }, [bytes(0)])];
    }),
  gcm: () =>
    checkCipher("AES-GCM", { iv: bytes(12) }, [
      ...SIZES,
      ...[0, 8, 16, 24, 32].map((length) => ({ iv: bytes(length) })),
      ...[0, 32, 96, 100].map((tagLength) => ({ tagLength, additionalData: message })),
      { iv: undefined },
    ]),
  gcmOddIv: async () =>
    subtle.encrypt({ name: "AES-GCM", iv: bytes(13) }, await secret("AES-GCM", ["encrypt"]), message),
  cbc: () => checkCipher("AES-CBC", { iv: bytes(16) }, [...SIZES, { iv: bytes(12) }]),
  ctr: () =>
    checkCipher("AES-CTR", { counter: bytes(16, 0xff), length: 64 }, [
      ...SIZES,
      ...[0, 1, 2, 128, 129].map((length) => ({ length })),
      { counter: bytes(8) },
    ]),
  wrapKey: () =>
    each([{ name: "AES-KW" }, { name: "AES-GCM", iv: bytes(12) }], async (params) => {
      const key = await secret(params, ["wrapKey", "unwrapKey"], 24);
      const wrapped = await subtle.wrapKey("raw", key, key, params);
      const unwrap = async (data) =>
        exportAs("jwk", await subtle.unwrapKey("raw", data, key, params, "AES-CBC", true, ["encrypt"]));
      return [wrapped, await each([wrapped, bytes(32)], unwrap)];
    }),
  pbkdf2: () =>
    each(
      [
        ...HASHES.map((hash) => ({ hash })),
        ...[10_000, 0, "3", undefined].map((iterations) => ({ iterations })),
        ...[0, 7, null].map((length) => ({ length })),
      ],
      (params) => derive("PBKDF2", { iterations: 2, ...params }),
    ),
  hkdf: () =>
    each([...HASHES.map((hash) => ({ hash })), { salt: bytes(0) }, { info: undefined }, { length: 65536 }], (params) =>
      derive("HKDF", { info: message, ...params }),
    ),
  deriveKey: () =>
    each(
      [
        { name: "AES-GCM", length: 192 },
        { name: "AES-GCM", length: 8 },
        { name: "HMAC", hash: "SHA-384" },
      ],
      async (target) => {
        const params = { name: "HKDF", hash, salt: message, info: message };
        const usages = [target.hash ? "sign" : "encrypt"];
        return exportAs(
          "jwk",
          await subtle.deriveKey(params, await secret("HKDF", ["deriveKey"]), target, true, usages),
        );
      },
    ),
  pkcs1: ({ servers: { keys } }) =>
    each(HASHES.slice(1), (hash) => checkSignatures({ name: "RSASSA-PKCS1-v1_5", hash }, keys.RSA)),
  pss: ({ servers: { keys } }) =>
    each([0, 20, 32], (saltLength) =>
      checkSignatures({ name: "RSA-PSS", hash, saltLength }, keys.RSA, keys.RSA.pssSignature),
    ),
  async oaep({ servers: { keys } }) {
    const params = { name: "RSA-OAEP", hash, label: message };
    const { privateKey, publicKey } = await importPair(keys.RSA, params, ["decrypt"], ["encrypt"]);
    return each([
      () => subtle.decrypt(params, privateKey, fromHex(keys.RSA.ciphertext)),
      () => subtle.decrypt("RSA-OAEP", privateKey, fromHex(keys.RSA.ciphertext)),
      async () => subtle.decrypt(params, privateKey, await subtle.encrypt(params, publicKey, bytes(190))),
      () => subtle.encrypt(params, publicKey, bytes(191)),
    ]);
  },
  ecdsa: ({ servers: { keys } }) =>
    each(NIST_CURVES, (namedCurve) => checkSignatures({ name: "ECDSA", namedCurve, hash }, keys[namedCurve])),
  ed25519: ({ servers: { keys } }) => checkSignatures({ name: "Ed25519" }, keys.Ed25519),
  agreement: ({ servers: { keys } }) =>
    each([...NIST_CURVES, "X25519"], async (namedCurve) => {
      const algorithm = { name: namedCurve === "X25519" ? namedCurve : "ECDH", namedCurve };
      const pair = await importPair(
        { ...keys[namedCurve], public: keys[namedCurve].peer },
        algorithm,
        ["deriveBits"],
        [],
      );
      return each([null, 13, 1024], (bits) =>
        subtle.deriveBits({ ...algorithm, public: pair.publicKey }, pair.privateKey, bits),
      );
    }),
  formats: ({ servers: { keys } }) =>
    each(
      Object.entries({ RSA: "RSA-PSS", "P-256": "ECDSA", "P-521": "ECDSA", Ed25519: "Ed25519" }),
      async ([kind, name]) => {
        const algorithm = { name, hash, namedCurve: kind };
        return each(Object.values(await importPair(keys[kind], algorithm, ["sign"], ["verify"])), async (key) => {
          const jwk = await exportAs("jwk", key);
          const copy = await subtle.importKey("jwk", jwk, algorithm, true, key.usages);
          return [members(copy), jwk, await each(["spki", "pkcs8", "raw"], (format) => exportAs(format, copy))];
        });
      },
    ),
  generateKey: () =>
    each(
      [
        { name: "HMAC", hash },
        { name: "RSA-PSS", hash, saltLength: 8, modulusLength: 1024, publicExponent: Uint8Array.of(1, 0, 1) },
        { name: "RSA-PSS", hash, modulusLength: 1024, publicExponent: Uint8Array.of(4) },
        { name: "ECDSA", hash, namedCurve: "P-256" },
        { name: "ECDSA", namedCurve: "P-1" },
        { name: "Ed25519" },
        { name: "AES-GCM", length: 128 },
      ],
      async (algorithm) => {
        const key = await subtle.generateKey(algorithm, false, ["sign", "verify"]);
        const { privateKey = key, publicKey = key } = key;
        const { verdicts } = await signAndVerify(algorithm, { privateKey, publicKey });
        return [members(privateKey), members(publicKey), verdicts, await attempt(() => exportAs("jwk", privateKey))];
      },
    ),
  invalidKeys({ servers: { keys } }) {
    const [ecdsa, hmac] = [
      { name: "ECDSA", namedCurve: "P-256" },
      { name: "HMAC", hash },
    ];
    const jwk = (changes) => ["jwk", { kty: "oct", k: "AAAA", ...changes }, hmac];
    return each(
      [
        ["raw", bytes(65, 4), ecdsa],
        ["raw", bytes(0), hmac],
        ["raw", bytes(8), "HMAC"],
        ["raw", bytes(31), "Ed25519"],
        ["spki", bytes(40, 0x30), ecdsa],
        ["spki", derOf(keys["P-384"].public), ecdsa],
        ["spki", derOf(keys.RSA.public), ecdsa],
        ...[{}, { kty: "RSA" }, { alg: "HS512" }, { ext: false }].map(jwk),
      ],
      async (args) => members(await subtle.importKey(...args, true, ["verify"])),
    );
  },
  standardChecks: () =>
    each([
      ...[{ use: "enc" }, { key_ops: ["sign"] }].map(
        (purpose) => async () =>
          (
            await subtle.importKey("jwk", { kty: "oct", k: "AAAA", ...purpose }, { name: "HMAC", hash }, true, [
              "verify",
            ])
          ).type,
      ),
      () => derive("PBKDF2", { iterations: -1 }),
    ]),
  async wrongUse() {
    const key = await secret({ name: "HMAC", hash }, ["verify"]);
    return each([
      () => subtle.sign("HMAC", key, message),
      () => subtle.verify("Ed25519", key, bytes(64), message),
      () => subtle.sign("HMAC", {}, message),
      () => secret("AES-GCM", []),
      () => secret("AES-GCM", ["encrypt"], 5),
    ]);
  },
};
