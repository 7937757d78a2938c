// `node:crypto`, the encodings of `Buffer`, and the packages whose password hashes Naru replaces.

import crypto from "node:crypto";
import { promisify } from "node:util";
import { scrypt, scryptAsync } from "@noble/hashes/scrypt.js";
import bcrypt from "bcryptjs";
import { each } from "../support.js";

const { constants } = crypto;
const HASHES = ["md5", "sha1", "sha224", "SHA256", "sha384", "sha512"];
const KINDS = ["RSA", "P-256", "P-521", "Ed25519", "X25519"];
const message = Buffer.from("message");

const bytes = (length) => Buffer.alloc(length, 0xfe);
const fromHex = (text) => Buffer.from(text, "hex");
const details = (key) => [
  key.type,
  key.asymmetricKeyType,
  ["modulusLength", "publicExponent", "namedCurve"].map((name) => key.asymmetricKeyDetails?.[name]),
  key.symmetricKeySize,
];
const jwkOf = (key) => JSON.parse(JSON.stringify(key.export({ format: "jwk" })));

/** As `each`, but without the kinds of errors: for most, workerd has neither the class nor the code of Node.js. */
const eachOrFailure = async (...args) => (await each(...args)).map((result) => (result?.threw ? "threw" : result));

/** The output for each piece of `data`, and the final one. */
const feed = (cipher, data) => [
  ...[[0, 5], [5, 32], [32, 32], [32]].map((range) => cipher.update(data.subarray(...range))),
  cipher.final(),
];

function roundTrip(text, encoding) {
  const args = ["aes-128-cbc", bytes(16), bytes(16)];
  const convert = (cipher, input, from, to) => cipher.update(input, from, to) + cipher.final(to);
  return convert(
    crypto.createDecipheriv(...args),
    convert(crypto.createCipheriv(...args), text, "utf8", encoding),
    encoding,
    "utf8",
  );
}

export const probes = {
  hash: () =>
    each([...HASHES, "none", 1], (name) => {
      const hash = crypto.createHash(name).update("é").update("ff", "hex").update(bytes(200));
      return [hash.copy().update("\ud800").digest("base64url"), hash.digest(), crypto.hash(name, "a")];
    }),
  hashMisuse() {
    const [hash, hmac] = [crypto.createHash("md5"), crypto.createHmac("md5", "")];
    const steps = (state) => [
      () => state.update(1),
      () => state.digest("hex"),
      () => state.digest("hex"),
      () => state.update(""),
    ];
    return each([hash, hmac].flatMap(steps));
  },
  hmac: () =>
    each(HASHES, (name) =>
      each(["key", bytes(300), crypto.createSecretKey("ab", "hex"), undefined], (key) =>
        crypto.createHmac(name, key).update("a").update(new Uint16Array(2)).digest("base64"),
      ),
    ),
  streams: () =>
    each(
      [
        crypto.createHash("sha1"),
        crypto.createHmac("sha1", "k"),
        crypto.createCipheriv("aes-128-cbc", bytes(16), bytes(16)),
      ],
      async (stream) => {
        stream.write("text");
        return Buffer.concat(await Array.fromAsync(stream.end(bytes(20))));
      },
    ),
  pbkdf2: () =>
    each([
      () => promisify(crypto.pbkdf2)("é", bytes(3), 3, 70, "sha512"),
      ...[
        [1, 0, "sha1"],
        [0, 8, "sha1"],
        ["1", 8, "sha1"],
        [1, -1, "sha1"],
        [1, 8],
      ].map((args) => () => crypto.pbkdf2Sync("", "", ...args)),
    ]),
  hkdf: () => promisify(crypto.hkdf)("sha256", "key", "salt", "info", 42),
  scrypt: () =>
    eachOrFailure(
      [{}, { cost: 16, blockSize: 2, parallelization: 3 }, { N: 15 }, { N: 1 << 15 }, { N: 16, maxmem: 9 }],
      (options) => promisify(crypto.scrypt)("word", "salt", 20, options),
    ),
  random: () =>
    each([
      () => crypto.randomBytes(9).length,
      async () => (await promisify(crypto.randomBytes)(3)).length,
      () => crypto.randomBytes(-1),
      () => {
        const buffer = bytes(40);
        crypto.randomFillSync(buffer, 1, 38);
        return [buffer[0], buffer[39], buffer.equals(bytes(40))];
      },
      () => crypto.randomFillSync(bytes(4), 2, 3),
      () => crypto.randomInt(5, 6),
      () => crypto.randomInt(0),
    ]),
  ciphers: () =>
    eachOrFailure(
      [
        ["aes-128-cbc", bytes(16), bytes(16)],
        ["aes-192-ctr", bytes(24), bytes(16)],
        ["aes-256-ecb", bytes(32), null],
        ["aes-256-cbc", bytes(16), bytes(16)],
        ["aes-256-cbc", bytes(32), bytes(12)],
        ["none", bytes(32), bytes(12)],
      ],
      (args) => {
        const pieces = feed(crypto.createCipheriv(...args), bytes(70));
        return [pieces, feed(crypto.createDecipheriv(...args), Buffer.concat(pieces))];
      },
    ),
  cipherOptions() {
    const args = ["aes-128-cbc", crypto.createSecretKey(bytes(16)), "0123456789abcdef"];
    return eachOrFailure([
      () => roundTrip("text ".repeat(9), "hex"),
      () => feed(crypto.createCipheriv(...args).setAutoPadding(false), bytes(48)),
      () => feed(crypto.createCipheriv(...args).setAutoPadding(false), bytes(47)),
      () => feed(crypto.createDecipheriv(...args), bytes(48)),
    ]);
  },
  gcm: () =>
    each([[bytes(12)], [bytes(16), { authTagLength: 16 }]], async (rest) => {
      const args = ["aes-256-gcm", bytes(32), ...rest];
      const cipher = crypto.createCipheriv(...args).setAAD(message);
      const [pieces, tag] = [feed(cipher, bytes(70)), cipher.getAuthTag()];
      const open = (given) => {
        const decipher = crypto.createDecipheriv(...args).setAAD(message);
        if (given) decipher.setAuthTag(given);
        return feed(decipher, Buffer.concat(pieces));
      };
      return [pieces, tag, await eachOrFailure([tag, bytes(tag.length), tag.subarray(0, 2), undefined], open)];
    }),
  asInNode: ({ servers: { keys } }) =>
    eachOrFailure([
      () => ["base64", "base64url"].every((encoding) => roundTrip("€".repeat(9), encoding) === "€".repeat(9)),
      () => {
        const cipher = crypto.createCipheriv("aes-128-gcm", bytes(16), bytes(12), { authTagLength: 12 });
        return cipher.final().length + cipher.getAuthTag().length;
      },
      () =>
        crypto.verify(
          "sha256",
          message,
          { key: keys.RSA.public, padding: constants.RSA_PKCS1_PSS_PADDING },
          fromHex(keys.RSA.pssSignature),
        ),
      () => crypto.randomFillSync(bytes(4), 1, 2).length,
    ]),
  otherFunctions: () => crypto.createECDH("prime256v1").generateKeys().length,
  otherCiphers: () => crypto.createCipheriv("des-ede3-cbc", bytes(24), bytes(8)).final(),
  keyObjects: ({ servers: { keys } }) =>
    each(KINDS, (kind) =>
      each([crypto.createPrivateKey, crypto.createPublicKey], async (create) => {
        const key = create(keys[kind].private);
        const encodings = await eachOrFailure(["spki", "pkcs8", "pkcs1", "sec1"], (type) => {
          const [pem, der] = ["pem", "der"].map((format) => key.export({ format, type }));
          return [pem, der, create(pem).equals(key), create({ key: der, format: "der", type }).equals(key)];
        });
        return [details(key), encodings];
      }),
    ),
  jwk: ({ servers: { keys } }) =>
    each(KINDS, (kind) => {
      const key = jwkOf(crypto.createPrivateKey(keys[kind].private));
      return [key, crypto.createPrivateKey({ key, format: "jwk" }).export({ format: "pem", type: "pkcs8" })];
    }),
  keySources: ({ servers: { keys } }) =>
    eachOrFailure([
      () => crypto.createPublicKey(keys.certificate).export({ format: "pem", type: "spki" }),
      () => crypto.createPrivateKey(keys.RSA.public),
      () => crypto.createPublicKey("secret"),
      () => crypto.createHmac("sha1", crypto.createPublicKey(keys.RSA.public)),
      () => jwkOf(crypto.createSecretKey(bytes(5))).k,
      async () =>
        crypto.KeyObject.from(await crypto.subtle.importKey("raw", bytes(16), "AES-GCM", true, ["encrypt"])).export(),
      () => details(crypto.generateKeySync("hmac", { length: 72 })),
      () => details(crypto.generateKeyPairSync("ec", { namedCurve: "prime256v1" }).publicKey),
      async () => details((await promisify(crypto.generateKeyPair)("ed25519", {})).privateKey),
    ]),
  passphrase: ({ servers: { keys } }) =>
    typeof crypto
      .createPrivateKey(keys.RSA.private)
      .export({ format: "pem", type: "pkcs8", cipher: "aes-128-cbc", passphrase: "word" }),
  signatures: ({ servers: { keys } }) =>
    each(KINDS.slice(0, -1), (kind) => {
      const hash = kind === "Ed25519" ? null : "sha256";
      const [own, foreign] = [crypto.sign(hash, message, keys[kind].private), fromHex(keys[kind].derSignature)];
      const verify = (signature, dsaEncoding) =>
        crypto.verify(hash, message, { key: keys[kind].public, dsaEncoding }, signature);
      const invalid = [Buffer.concat([own, bytes(1)]), bytes(64), bytes(0)];
      return [
        own.equals(foreign),
        verify(fromHex(keys[kind].signature), "ieee-p1363"),
        [own, foreign, ...invalid].map((given) => verify(given)),
      ];
    }),
  pss: ({ servers: { keys } }) =>
    each([constants.RSA_PSS_SALTLEN_AUTO, constants.RSA_PSS_SALTLEN_DIGEST, 20], (saltLength) => {
      const options = { key: keys.RSA.private, padding: constants.RSA_PKCS1_PSS_PADDING, saltLength };
      const own = crypto.createSign("RSA-SHA256").update("mess").update("age").sign(options, "hex");
      return [own, keys.RSA.pssSignature].map((given) =>
        crypto.createVerify("sha256").update(message).verify(options, given, "hex"),
      );
    }),
  oaep: ({ servers: { keys } }) =>
    each([
      () => crypto.privateDecrypt(keys.RSA.private, crypto.publicEncrypt(keys.RSA.public, message)),
      () =>
        crypto.privateDecrypt(
          { key: keys.RSA.private, oaepHash: "sha256", padding: constants.RSA_PKCS1_OAEP_PADDING },
          fromHex(keys.RSA.ciphertext),
        ),
    ]),
  pkcs1Encryption: ({ servers: { keys } }) =>
    crypto.publicEncrypt({ key: keys.RSA.public, padding: constants.RSA_PKCS1_PADDING }, message).length,
  diffieHellman: ({ servers: { keys } }) =>
    each([keys["P-256"], keys.X25519], (pems) =>
      crypto.diffieHellman({
        privateKey: crypto.createPrivateKey(pems.private),
        publicKey: crypto.createPublicKey(pems.peer),
      }),
    ),

  bufferFrom: () =>
    each(["base64", "base64url", "HEX", "latin1", undefined], (encoding) =>
      each(["", "YWJj", "YQ", "YQ==", "YWJjZ", "-_+/ \nYQ", "a1B2c", "a1zz", "a*1é"], (text) =>
        Buffer.from(text, encoding),
      ),
    ),
  bufferToString: () =>
    each(["base64", "base64url", "hex", "binary", "utf8"], (encoding) =>
      each([[], [1], [-1, 4], [3, 2], [2, 99]], (range) =>
        fromHex("00efbbbf61e282acf09f98ff")
          .subarray(1)
          .toString(encoding, ...range),
      ),
    ),
  bufferWrite: () =>
    each(
      [["a€€"], ["€", 4], ["abc", 1, 2], ["abc", 1, undefined, "latin1"], ["YWJj", "base64url"], ["abcd", 5, "hex"]],
      (args) => {
        const buffer = Buffer.alloc(6);
        return [buffer.write(...args), buffer, Buffer.byteLength(args[0])];
      },
    ),

  bcrypt: () =>
    each(["", "wörd", "a\0b", "x".repeat(71), "€".repeat(30)], async (password) => {
      const hash = bcrypt.hashSync(password, "$2b$04$abcdefghijklmnopqrstuu");
      return [hash, await bcrypt.compare(password, hash), await bcrypt.compare(`${password}.`, hash)];
    }),
  nobleScrypt: () =>
    eachOrFailure([
      () => scrypt("wörd", bytes(4), { N: 16, r: 2, p: 2 }),
      () => scryptAsync("word", "salt", { N: 16, r: 1, p: 1, dkLen: 64 }),
      () => scrypt("word", "salt", { N: 16 }),
    ]),
};
