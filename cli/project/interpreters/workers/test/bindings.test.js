import assert from "node:assert/strict";
import { afterEach, test } from "node:test";

import { D1Database } from "../src/d1.js";
import { KVNamespace } from "../src/kv.js";
import { R2Bucket } from "../src/r2.js";
import { splitStatements } from "../src/sql.js";
import * as fakes from "./fakes.js";

afterEach(() => assert.equal(fakes.open.size, 0, "a resource of the host is left open"));

function bucket(blobs = new Map()) {
  fakes.install({ blobstore: fakes.blobstore(blobs) });
  return new R2Bucket("default");
}

function database(log = []) {
  fakes.install({ sqlite: fakes.sqlite(log) });
  return new D1Database("default");
}

test("KV keeps values with their metadata and expiry, and lists them in pages", async () => {
  fakes.install({ keyValue: fakes.keyValue() });
  const kv = new KVNamespace("default");
  await kv.put("a:1", '{"n":1}', { metadata: { by: "kim" }, expiration: 4e9 });
  await kv.put("a:2", new Response("two").body);
  await kv.put("b", new Uint8Array([0, 1, 2]).subarray(1));
  assert.deepEqual(await kv.getWithMetadata("a:1", "json"), {
    value: { n: 1 },
    metadata: { by: "kim" },
    cacheStatus: null,
  });
  assert.deepEqual([...(await kv.get(["a:2", "c"])).values()], ["two", null]);
  assert.deepEqual([...new Uint8Array(await kv.get("b", { type: "arrayBuffer" }))], [1, 2]);
  assert.equal(await new Response(await kv.get("a:2", "stream")).text(), "two");

  const first = await kv.list({ prefix: "a:", limit: 1 });
  assert.deepEqual(first.keys, [{ name: "a:1", expiration: 4e9, metadata: { by: "kim" } }]);
  const second = await kv.list({ prefix: "a:", cursor: first.cursor });
  assert.deepEqual(
    [first.list_complete, second.list_complete, second.keys],
    [false, true, [{ name: "a:2" }]],
  );

  await assert.rejects(kv.put("a", "", { expirationTtl: 0 }), /in the future/);
  await assert.rejects(kv.put("a", {}), /must be a string/);
  await assert.rejects(kv.put("a", "", { ttl: 60 }), /the option "ttl" of KV put/);
  await assert.rejects(new KVNamespace("full").put("a", ""), /KV put: the quota is reached/);
});

test("SQL is split outside of texts, comments and triggers", () => {
  const trigger = "create trigger t after insert on a begin select case 1 when 1 then 2 end; end";
  assert.deepEqual(splitStatements(`-- a;\nSELECT ';''', [;] /* ; */;; ${trigger}; SELECT 2`), [
    "SELECT ';''', [;] /* ; */",
    trigger,
    "SELECT 2",
  ]);
});

test("D1 converts values", async () => {
  const statement = database()
    .prepare("SELECT ?")
    .bind(1, 1.5, true, null, "a", new Uint8Array([7]));
  assert.deepEqual(await statement.raw(), [[1, 1.5, 1, null, "a", [7]]]);
  assert.deepEqual((await statement.bind(2).all()).results, [{ c0: 2 }]);
  assert.deepEqual([await statement.first("c4"), await statement.bind().first()], ["a", null]);
  await assert.rejects(statement.first("x"), /D1_COLUMN_NOTFOUND/);
  assert.throws(() => statement.bind(undefined), /D1_TYPE_ERROR/);
});

test("a batch of D1 is one transaction, with the changes of each statement", async () => {
  const log = [];
  const db = database(log);
  const batch = (...texts) => db.batch(texts.map((sql) => db.prepare(sql)));
  const results = await batch("INSERT 1", "SELECT 1", "INSERT 2; INSERT 3");
  assert.deepEqual(
    results.map(({ meta }) => `${meta.changes} ${meta.last_row_id}`),
    ["1 11", "0 11", "2 13"],
  );
  assert.equal(log.splice(0).join(), "BEGIN IMMEDIATE,INSERT 1,SELECT 1,INSERT 2,INSERT 3,COMMIT");
  await assert.rejects(batch("INSERT 1", "FAIL"), /D1_ERROR: syntax error/);
  assert.equal(log.at(-1), "ROLLBACK");
  assert.equal((await db.exec("INSERT 1\n\nINSERT 2; INSERT 3;")).count, 3);
});

test("D1 refuses transactions in SQL, which would not be atomic", async () => {
  const log = [];
  const db = database(log);
  for (const sql of ["begin", "/* a */ SAVEPOINT a", "INSERT 1; END"]) {
    await assert.rejects(db.prepare(sql).run(), /use batch/);
    await assert.rejects(db.exec(sql), /use batch/);
  }
  await assert.rejects(db.batch([db.prepare("INSERT 1"), db.prepare("COMMIT")]), /use batch/);
  assert.equal(log.join(), "BEGIN IMMEDIATE,INSERT 1,ROLLBACK");
});

test("R2 keeps an object with its metadata", async () => {
  const r2 = bucket();
  assert.equal(await r2.get("a"), null);
  const httpMetadata = new Headers({
    "content-type": "text/plain",
    expires: "Tue, 01 Jan 2030 00:00:00 GMT",
  });
  const { httpEtag } = await r2.put("a", "0123456789", { httpMetadata, customMetadata: { by: "김\n" } });
  const object = await r2.get("a");
  const headers = new Headers();
  object.writeHttpMetadata(headers);
  assert.deepEqual([...headers], [...httpMetadata]);
  assert.deepEqual(
    [object.size, object.customMetadata, await object.text()],
    [10, { by: "김\n" }, "0123456789"],
  );
  await assert.rejects(object.text(), /read already/);

  const part = async (range) => (await r2.get("a", { range })).text();
  assert.deepEqual(
    [await part({ suffix: 2 }), await part(new Headers({ range: "bytes=1-3" }))],
    ["89", "123"],
  );
  await assert.rejects(part({ offset: 10 }), /not satisfiable/);
  const hasBody = async (headers) => "body" in (await r2.get("a", { onlyIf: new Headers(headers) }));
  assert.deepEqual(
    [
      await hasBody({ "if-none-match": httpEtag }),
      await hasBody({ "if-match": httpEtag }),
      await hasBody({}),
    ],
    [false, true, true],
  );
  await assert.rejects(r2.put("a", "", { onlyIf: {} }), /the option "onlyIf" of R2 put/);
  await r2.delete("a");
  assert.equal(await r2.head("a"), null);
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

test("R2 lists keys of any form, and the blobs of other programs", async () => {
  const r2 = bucket(new Map([["plain", Buffer.from("text")]]));
  for (const key of ["d/", "d/%", "d/../x", "d/e/1", "d/e/2", "d/f"]) await r2.put(key, null);
  const names = ({ objects, delimitedPrefixes }) => [objects.map(({ key }) => key), delimitedPrefixes];
  const first = await r2.list({ prefix: "d/", delimiter: "/", limit: 4 });
  assert.deepEqual(names(first), [
    ["d/", "d/%"],
    ["d/../", "d/e/"],
  ]);
  const second = await r2.list({ prefix: "d/", delimiter: "/", cursor: first.cursor });
  assert.deepEqual([first.truncated, second.truncated, names(second)], [true, false, [["d/f"], []]]);
  assert.equal(await (await r2.get("plain")).text(), "text");
});
