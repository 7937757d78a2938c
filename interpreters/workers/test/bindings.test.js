// The faults and races that tests/projects/probes cannot cause.

import assert from "node:assert/strict";
import { afterEach, test } from "node:test";

import { createService } from "../src/fetcher.js";
import { R2Bucket } from "../src/r2.js";
import { RateLimit } from "../src/rate-limit.js";
import { splitStatements } from "../src/sql.js";
import { serveR2 } from "../src/workerd/r2-protocol.js";
import * as fakes from "./fakes.js";

afterEach(() => assert.equal(fakes.open.size, 0, "a resource of the host is left open"));

function bucket(blobs = new Map()) {
  fakes.install({ blobstore: fakes.blobstore(blobs) });
  return new R2Bucket("default");
}

test("SQL is split outside of texts, comments and triggers", () => {
  const trigger = "create trigger t after insert on a begin select case 1 when 1 then 2 end; end";
  assert.deepEqual(splitStatements(`-- a;\nSELECT ';''', [;] /* ; */;; ${trigger}; SELECT 2`), [
    "SELECT ';''', [;] /* ; */",
    trigger,
    "SELECT 2",
  ]);
});

test("R2 streams a large object, and never mixes two versions", async () => {
  const r2 = bucket();
  const content = Buffer.alloc(2_500_000, "0123456");
  await r2.put("a", new Response(content).body);
  assert.equal((await r2.head("a")).size, content.length);
  assert.ok(content.equals(Buffer.from(await new Response((await r2.get("a")).body).arrayBuffer())));
  const broken = new ReadableStream({ pull: (controller) => controller.error(new Error("disconnected")) });
  await assert.rejects(r2.put("a", broken), /disconnected/);
  const old = await r2.get("a");
  await r2.put("a", content);
  await assert.rejects(old.bytes(), /replaced while/);
});

test("no page of R2's listing has more than the 1 MiB that workerd accepts", async () => {
  const r2 = bucket();
  for (let key = 0; key < 300; key++) await r2.put(key, "", { customMetadata: { a: "김".repeat(2700) } });
  const list = async (call) => {
    const headers = { "cf-r2-request": JSON.stringify({ method: "list", ...call }) };
    const json = await (await serveR2(new Request("http://sidecar/", { headers }), r2)).text();
    assert.ok(Buffer.byteLength(json) <= 1 << 20);
    const { objects, cursor } = JSON.parse(json);
    return [objects, ...(cursor ? await list({ ...call, cursor }) : [])];
  };
  const described = (await list({ include: [1] })).flat().filter(({ customFields }) => customFields.length === 1);
  assert.equal(new Set(described.map(({ name }) => name)).size, 300);
  assert.equal((await list({ include: [] })).length, 1);
});

test("R2 lists keys in the order of their bytes, however they are stored", async () => {
  let seed = 1;
  const pick = (all) => all[(seed = (seed * 48271) % 0x7fffffff) % all.length];
  const segments = ["", ".", "..", "%", "%!", "\n", "a\t", "#", "a", "a.b", "b", "c", "d", "z", "\uff5e", "😀"];
  const keys = new Set();
  while (keys.size < 2300) keys.add(Array.from({ length: pick([2, 3, 4]) }, () => pick(segments)).join("/"));
  const blobs = new Map();
  const writer = bucket(blobs);
  for (const key of keys) await writer.put(key, "");
  const order = (one, other) => Buffer.from(one).compare(Buffer.from(other));
  const queries = [{}, { delimiter: "/", limit: 3 }, { delimiter: "/a" }, { startAfter: "a/\n" }, { startAfter: "/" }];
  queries.push({ prefix: "l".repeat(1024) }, { startAfter: "z\0" });
  queries.push(...["a/", "a", "/", "😀/", "a/\n"].flatMap((prefix) => [{ prefix, limit: 90 }, { prefix, delimiter: "/", limit: 7 }]));
  for (const [query, isSorted] of [...queries.map((query) => [query, true]), [{ prefix: "a" }, false]]) {
    const { prefix = "", delimiter, startAfter = "" } = query;
    const cut = (key, end = delimiter ? key.indexOf(delimiter, prefix.length) : -1) => (end < 0 ? key : key.slice(0, end + delimiter.length));
    const wanted = keys.values().filter((key) => key.startsWith(prefix) && order(key, startAfter) > 0);
    fakes.install({ blobstore: fakes.blobstore(blobs, isSorted) });
    const listed = [];
    for (let page = { truncated: true }; page.truncated; ) {
      page = await new R2Bucket("default").list({ ...query, cursor: page.cursor });
      listed.push(...[...page.objects.map(({ key }) => key), ...page.delimitedPrefixes].sort(order));
    }
    assert.deepEqual(listed, [...new Set(wanted.map((key) => cut(key)))].sort(order), JSON.stringify(query));
  }
});

test("a page of R2's listing reads no more names in a larger bucket", async ({ mock }) => {
  const blobs = new Map(Array.from({ length: 9000 }, (_, number) => [`a/${number}`, Buffer.from("x")]));
  const blobstore = fakes.blobstore(blobs);
  const namesAfter = mock.method(blobstore.listing, "namesAfter");
  fakes.install({ blobstore });
  const { objects } = await new R2Bucket("default").list({ limit: 1, startAfter: "a/5" });
  assert.deepEqual([objects[0].key, namesAfter.mock.callCount()], ["a/50", 3]);
});

test("R2 reads the blobs of other programs", async () => {
  const r2 = bucket(new Map([["plain", Buffer.from("text")]]));
  assert.equal(await (await r2.get("plain")).text(), "text");
});

test("a multipart upload succeeds although its parts cannot be deleted, and they expire", async (t) => {
  t.mock.method(console, "error", () => {});
  const blobs = new Map();
  const r2 = bucket(blobs);
  const upload = await r2.createMultipartUpload("a");
  const part = await upload.uploadPart(1, "text");
  t.mock.method(blobs, "delete", () => assert.fail("no leader"), { times: 1 });
  assert.deepEqual([(await upload.complete([part])).size, blobs.size], [4, 3]);
  t.mock.timers.enable({ apis: ["Date"], now: Date.now() + 8 * 24 * 3600 * 1000 });
  const { uploadId } = await r2.createMultipartUpload("b");
  assert.deepEqual([...blobs.keys()], ["a", uploadId]);
});

test("a redirect cannot lead a service binding to another host", async ({ mock }) => {
  const sent = mock.method(globalThis, "fetch", async () => Response.redirect("x:.example.com/"));
  await assert.rejects(createService({ name: "AUTH", target: "auth" }).fetch("http://a/"), /an HTTP URL/);
  assert.equal(sent.mock.callCount(), 1);
});

test("a rate limit gives the host only numbers of 32 bits, since others would crash the instance", async ({ mock }) => {
  const admit = mock.fn(() => true);
  fakes.install({ rateLimits: { admit } });
  const limiter = new RateLimit("1", { limit: 2, period: 60 });
  for (const options of [{ delta: 2.5 }, { delta: "3", period: 10 }, { limit: Infinity }, { limit: NaN }]) await limiter.limit(options);
  for (const delta of [-1, NaN, 2 ** 32, "a"]) await assert.rejects(limiter.limit({ delta }), TypeError);
  for (const delta of [0, 0.5]) await assert.rejects(limiter.limit({ delta }), RangeError);
  assert.deepEqual(
    admit.mock.calls.map((call) => call.arguments.slice(1)),
    [
      [2, 60, 2],
      [2, 10, 3],
      [2 ** 32 - 1, 60, 1],
      [0, 60, 1],
    ],
  );
});
