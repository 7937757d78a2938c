// Probes of APIs that small engines tend to lack. Each throws if its result differs from that of V8.

import { AsyncLocalStorage } from "node:async_hooks";
import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import { EventEmitter } from "node:events";
import path from "node:path";
import { Readable } from "node:stream";
import util from "node:util";
import zlib from "node:zlib";
import { sign, verify } from "hono/jwt";
import { SignJWT, jwtVerify } from "jose";
import keys from "./keys.json";

const { subtle } = crypto;
const bytes = new Uint8Array(32).fill(7);
const hash = "SHA-256";

export const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));
const hex = (buffer) => Buffer.from(buffer).toString("hex");
const text = (stream) => new Response(stream).text();
const stream = (content) => new Response(content).body;
const secretKey = (algorithm, usage) => subtle.importKey("raw", bytes, algorithm, usage === "sign", [usage]);
const derive = async (params) =>
  hex(await subtle.deriveBits({ hash, salt: bytes, ...params }, await secretKey(params.name, "deriveBits"), 64));
const upstream = (path) => fetch(new URL(path, process.env.UPSTREAM));

function equal(actual, expected) {
  if (actual !== expected) throw new Error(`wrong result: ${actual}`);
}

/** Expects `call` to fail with an error whose text has `part`. */
async function fails(call, part) {
  const error = await (async () => void (await call()))().catch(String);
  equal(error?.includes(part) || error, true);
}

async function checkSignatures({ algorithm, jwk, pkcs8, spki, signature }) {
  const message = Buffer.from("message");
  const publicKey = await subtle.importKey("spki", Buffer.from(spki, "hex"), algorithm, true, ["verify"]);
  const privateKey = await subtle.importKey("jwk", jwk, algorithm, true, ["sign"]);
  await subtle.importKey("pkcs8", Buffer.from(pkcs8, "hex"), algorithm, false, ["sign"]);
  equal(hex(await subtle.exportKey("pkcs8", privateKey)), pkcs8);
  equal(hex(await subtle.exportKey("spki", publicKey)), spki);
  equal(await subtle.verify(algorithm, publicKey, Buffer.from(signature, "hex"), message), true);
  equal(await subtle.verify(algorithm, publicKey, Buffer.from(signature, "hex"), bytes), false);
  equal(await subtle.verify(algorithm, publicKey, await subtle.sign(algorithm, privateKey, message), message), true);
}

export const probes = {
  "intl.date": () => new Intl.DateTimeFormat("en-US").format(0),
  "intl.toLocaleString": () => equal((1234567.5).toLocaleString("en-US"), "1,234,567.5"),
  "intl.timeZone": () => equal(new Date(0).toLocaleTimeString("en-US", { timeZone: "Asia/Tokyo" }), "9:00:00 AM"),
  "intl.localeCompare": () => equal(["b", "á", "A", "a", "C"].sort((x, y) => x.localeCompare(y)).join(""), "aAábC"),
  "intl.normalize": () => equal("é".normalize("NFD").length, 2),
  "intl.regexp": () => equal(new RegExp("\\p{L}", "u").test("é"), true),
  "intl.decoder": () => equal(new TextDecoder("latin1").decode(Uint8Array.of(233)), "é"),

  "crypto.digest": async () => equal(hex(await subtle.digest(hash, bytes)).slice(0, 16), "4bb06f8e4e3a7715"),
  "crypto.uuid": () => equal(/^\w{8}-\w{4}-4\w{3}-[89ab]\w{3}-\w{12}$/.test(crypto.randomUUID()), true),
  "crypto.hmac": async () =>
    equal(
      hex(await subtle.sign("HMAC", await secretKey({ name: "HMAC", hash }, "sign"), bytes)).slice(0, 16),
      "c2be96d8f3f797a4",
    ),
  "crypto.rs256": () => checkSignatures(keys.rs256),
  "crypto.ps256": () => checkSignatures(keys.ps256),
  "crypto.es256": () => checkSignatures(keys.es256),
  "crypto.ed25519": () => checkSignatures(keys.ed25519),
  "crypto.jwkPurpose": async () => {
    const hmac = { algorithm: { name: "HMAC", hash }, jwk: { kty: "oct", k: "AAAA" } };
    for (const { algorithm, jwk } of [hmac, keys.rs256, keys.es256, keys.ed25519]) {
      const importWith = (members) => subtle.importKey("jwk", { ...jwk, ...members }, algorithm, false, ["sign"]);
      await importWith({ use: "sig" });
      await fails(() => importWith({ use: "enc" }), "DataError");
      await fails(() => importWith({ alg: "PS512" }), "DataError");
    }
  },
  "crypto.aesgcm": async () => {
    const params = { name: "AES-GCM", iv: bytes.slice(0, 12) };
    equal(
      hex(await subtle.encrypt(params, await secretKey("AES-GCM", "encrypt"), bytes)).slice(64),
      "3f9122b660699c1518ae786d20f4211e",
    );
  },
  "crypto.pbkdf2": async () => equal(await derive({ name: "PBKDF2", iterations: 10 }), "7c07ec676977209c"),
  "crypto.hkdf": async () => equal(await derive({ name: "HKDF", info: bytes }), "36aadec8b4656c8b"),
  "crypto.generateKey": async () =>
    equal((await subtle.generateKey(keys.es256.algorithm, true, ["sign"])).privateKey.type, "private"),
  "crypto.exportKey": async () =>
    equal(
      (await subtle.exportKey("jwk", await secretKey({ name: "HMAC", hash }, "sign"))).k,
      Buffer.from(bytes).toString("base64url"),
    ),
  "crypto.timingSafeEqual": () => equal(subtle.timingSafeEqual(bytes, new Uint8Array(32)), false),
  "crypto.honojwt": async () => equal((await verify(await sign({ a: 1 }, "k"), "k", "HS256")).a, 1),
  "crypto.jose": async () => {
    const token = await new SignJWT({ a: 1 }).setProtectedHeader({ alg: "HS256" }).sign(bytes);
    equal((await jwtVerify(token, bytes)).payload.a, 1);
  },

  "node.als": async () => {
    const storage = new AsyncLocalStorage();
    const read = async () => {
      await sleep(1);
      await undefined;
      return storage.getStore();
    };
    equal(String(await Promise.all([storage.run(1, read), storage.run(2, read), read()])), "1,2,");
  },
  "node.buffer": () => equal(Buffer.from("a").toString("base64"), "YQ=="),
  "node.createHash": () => equal(createHash("sha256").update(bytes).digest("hex").slice(0, 16), "4bb06f8e4e3a7715"),
  "node.events": () => equal(new EventEmitter().on("a", () => {}).emit("a"), true),
  "node.path": () => equal(path.join("a", "../b"), "b"),
  "node.stream": async () => equal(String(await Readable.from(["a", "b"]).toArray()), "a,b"),
  "node.zlib": () => equal(String(zlib.gunzipSync(zlib.gzipSync("a"))), "a"),
  "node.util": () => equal(util.format("%d", 1, { a: [1] }), "1 { a: [ 1 ] }"),

  "web.transform": async () => equal(await text(stream("a").pipeThrough(new TransformStream())), "a"),
  "web.streamIterate": async () => equal(String(await Array.fromAsync(stream("a"))), "97"),
  "web.tee": async () => equal(await text(stream("a").tee()[1]), "a"),
  "web.TextDecoderStream": async () =>
    equal(String(await Array.fromAsync(stream("é").pipeThrough(new TextDecoderStream()))), "é"),
  "web.gzip": async () =>
    equal(
      await text(stream("a").pipeThrough(new CompressionStream("gzip")).pipeThrough(new DecompressionStream("gzip"))),
      "a",
    ),
  "web.gzipDamaged": async () => {
    const whole = zlib.gzipSync("a");
    for (const damaged of [whole.subarray(0, 11), whole.subarray(0, -1), Uint8Array.from(whole).fill(0, -8, -4)]) {
      await fails(() => text(stream(damaged).pipeThrough(new DecompressionStream("gzip"))), "TypeError");
      await fails(() => zlib.gunzipSync(damaged), "Error");
    }
  },
  "web.responseClone": async () => equal(await new Response("a").clone().text(), "a"),
  "web.requestClone": async () =>
    equal(await new Request("http://a/", { method: "POST", body: "a" }).clone().text(), "a"),
  "web.bytes": async () => equal(String(await new Response("a").bytes()), "97"),
  "web.formData": async () => {
    const form = new FormData();
    form.set("a", new File(["x"], "n"));
    equal(await (await new Response(form).formData()).get("a").text(), "x");
  },
  "web.getSetCookie": () =>
    equal(
      new Headers([
        ["set-cookie", "a=1"],
        ["set-cookie", "b=1"],
      ]).getSetCookie().length,
      2,
    ),
  "web.abort": () => new Promise((resolve) => (AbortSignal.timeout(1).onabort = resolve)),
  "web.signal": (request) => equal(request.signal.aborted, false),
  "web.structuredClone": () =>
    equal(
      structuredClone(new Map([[1, new Date(2)]]))
        .get(1)
        .getTime(),
      2,
    ),
  "web.URLPattern": () => equal(new URLPattern({ pathname: "/:a" }).exec("http://a/b").pathname.groups.a, "b"),
  "web.canParse": () => equal(URL.canParse("a"), false),
  "web.navigator": () => equal(typeof navigator.userAgent, "string"),
  "web.MessageChannel": async () => {
    const { port1, port2 } = new MessageChannel();
    port1.postMessage("a");
    equal((await new Promise((resolve) => (port2.onmessage = resolve))).data, "a");
  },
  "web.WebAssembly": () => WebAssembly.validate(bytes),
  "web.WebSocketPair": () => new WebSocketPair(),
  "web.HTMLRewriter": () => new HTMLRewriter(),
  "web.WeakRef": () => equal(new WeakRef(bytes).deref(), bytes),
  "web.recursion1000": () => {
    const descend = (depth) => (depth ? [depth].map((n) => descend(n - 1))[0] : 0);
    descend(1000);
  },
  "web.redirect": async () => equal(await (await upstream("/upstream/redirect")).text(), "ok"),
  "web.redirectInward": () => fails(() => upstream("/upstream/inward"), "cannot follow a redirect"),
  async "web.fetchInward"() {
    await fails(() => fetch("http://%41ssets.NARU.internal.:80/"), "env.ASSETS.fetch");
    await fails(() => fetch(new Request("http://queue.naru.internal/mail", { method: "POST" })), "env.MAIL.send");
  },
  "web.fetchGzip": async () => equal(await (await upstream("/upstream/gzip")).text(), "ok"),
  "web.fetch": async () => equal(await (await upstream("/upstream/plain")).text(), "ok"),
};
