// `/NAME/COST` runs one cryptographic operation. An error is the body of a response with status 422.

import { scryptSync } from "node:crypto";
import bcrypt from "bcryptjs";

const { subtle } = crypto;
const hash = "SHA-256";
const [word, salt] = [Buffer.from("word"), Buffer.from("salt")];
const mebibyte = Buffer.alloc(1 << 20, 7);
const hex = (bytes) => Buffer.from(bytes).toString("hex");

const RS256 = { name: "RSASSA-PKCS1-v1_5", hash, modulusLength: 2048, publicExponent: Uint8Array.of(1, 0, 1) };
let rsaKeys;

const operations = {
  async pbkdf2(iterations) {
    const key = await subtle.importKey("raw", word, "PBKDF2", false, ["deriveBits"]);
    return hex(await subtle.deriveBits({ name: "PBKDF2", hash, salt, iterations }, key, 64));
  },
  scrypt: (N) => hex(scryptSync(word, salt, 8, { N, maxmem: 1 << 30 })),
  bcrypt: (cost) => bcrypt.hash("word", `$2b$${cost}$abcdefghijklmnopqrstuu`),
  sha256: async () => hex(await subtle.digest(hash, mebibyte)),
  base64: () => mebibyte.toString("base64").slice(-8),
  async rs256() {
    rsaKeys ??= await subtle.generateKey(RS256, false, ["sign"]);
    return hex(await subtle.sign(RS256, rsaKeys.privateKey, word));
  },
  async endless() {
    for (;;) await operations.pbkdf2(10_000_000).catch(() => {});
  },
};

export default {
  async fetch(request) {
    const [name, cost] = request.url.split("/").slice(3);
    try {
      return new Response(await operations[name](Number(cost)));
    } catch (error) {
      return new Response(error.message, { status: 422 });
    }
  },
};
