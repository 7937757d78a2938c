import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { test } from "node:test";

import { assets } from "../src/assets.js";
import { createEnv } from "../src/env.js";
import { createHandler, createWaitUntil } from "../src/handler.js";
import { install } from "./fakes.js";

const CONFIG = {
  hasWranglerFile: false,
  bindings: [
    { name: "MAIL", kind: "queue", target: "mail", delay: 5 },
    { name: "DB", kind: "d1", target: "default" },
  ],
  jsonVariables: ["LIMITS"],
  queues: [{ name: "mail", retryDelay: null }],
  schedules: [{ name: "cron-1", cron: "0 3 * * 1" }],
  workerFirst: [],
};

function deliver(application, path) {
  const headers = {
    "content-type": "application/json",
    "ce-time": "1970-01-01T00:00:01Z",
    "naru-attempt": "2",
  };
  const request = new Request(`http://shop${path}`, { method: "POST", headers, body: '{"to":"kim"}' });
  return createHandler(application, {}, CONFIG)(request, {});
}

function fail() {
  throw new Error("it fails");
}

test("env has variables, which an undeclared binding does not hide", () => {
  const env = createEnv(CONFIG, { LIMITS: '{"a":1}', DB: "postgres://db" });
  assert.deepEqual([env.LIMITS, env.DB], [{ a: 1 }, "postgres://db"]);
});

test("a message is sent with its type and delay", async (t) => {
  const fetch = t.mock.fn(async () => new Response("{}", { status: 202 }));
  install({ fetchInternal: fetch });
  const { MAIL } = createEnv(CONFIG, {});
  await MAIL.sendBatch([{ body: { a: 1 } }, { body: "b", contentType: "text", delaySeconds: 0 }]);
  const sent = fetch.mock.calls.map(({ arguments: [url, { body, headers }] }) => [
    url,
    Buffer.from(body).toString(),
    headers["naru-delay"],
  ]);
  const url = "http://queue.naru.internal/mail";
  assert.deepEqual(sent, [
    [url, '{"a":1}', "5"],
    [url, "b", undefined],
  ]);
  await assert.rejects(MAIL.send(1, { contentType: "v8" }), /the contentType "v8"/);
  fetch.mock.mockImplementation(async () => new Response("no leader\n", { status: 503 }));
  await assert.rejects(MAIL.send(1), /status 503: no leader/);
  const cutOff = new ReadableStream({ pull: fail });
  fetch.mock.mockImplementationOnce(async () => new Response(cutOff, { status: 202 }));
  await assert.rejects(MAIL.sendBatch([{ body: 1 }, { body: 2 }]), /has sent 1 of 2 messages: status 503/);
});

test("a waived binding is undefined", () => {
  const env = createEnv({ ...CONFIG, bindings: [{ name: "AI", kind: "waived", target: "ai" }] }, {});
  assert.equal("AI" in env, false);
});

test("a service binding sends each request to its application, also after a redirect", async (t) => {
  t.mock.method(globalThis, "fetch", async (url, { method }) =>
    method === "POST" ? Response.redirect("https://other.example/b?c", 303) : new Response(url),
  );
  const { AUTH } = createEnv(
    { ...CONFIG, bindings: [{ name: "AUTH", kind: "service", target: "auth" }] },
    {},
  );
  const response = await AUTH.fetch("https://shop.example/a", { method: "POST", body: "a" });
  assert.equal(await response.text(), "http://auth/b?c");
  await assert.rejects(AUTH.fetch("/relative"), TypeError);
  assert.throws(() => AUTH.check(), /env.AUTH.check: a service binding has only fetch/);
  fetch.mock.mockImplementation(fail);
  await assert.rejects(AUTH.fetch("http://a/"), /env.AUTH.fetch cannot reach the application auth/);
});

test("the handler's calls decide whether a message is delivered again", async (t) => {
  t.mock.method(console, "error", () => {});
  for (const [queue, status, retryAfter = null] of [
    [({ messages: [{ body, attempts }] }) => assert.deepEqual([body, attempts], [{ to: "kim" }, 2]), 204],
    [fail, 500],
    [({ messages }) => fail(messages[0].ack()), 204],
    [(batch) => [batch.retryAll(), batch.messages[0].ack()], 204],
    [({ messages }) => [messages[0].retry({ delaySeconds: 9 }), messages[0].ack()], 503, "9"],
    [(_batch, _env, context) => context.waitUntil(Promise.resolve().then(fail)), 500],
  ]) {
    const response = await deliver({ queue }, "/.naru/queues/mail");
    assert.deepEqual(
      [response.status, response.headers.get("retry-after")],
      [status, retryAfter],
      String(queue),
    );
  }
});

test("the imported waitUntil fails its own message, although another has arrived since", async (t) => {
  t.mock.method(console, "error", () => {});
  const waitUntil = createWaitUntil(new AsyncLocalStorage());
  let other;
  const queue = async () => {
    await new Promise((resume) => (other = deliver({ queue: resume }, "/.naru/queues/mail")));
    waitUntil(Promise.resolve().then(fail));
  };
  const first = await deliver({ queue }, "/.naru/queues/mail");
  assert.deepEqual([first.status, (await other).status], [500, 204]);
});

test("a tick calls scheduled, or else fetch", async () => {
  const fetch = () => new Response(null, { status: 202 });
  const scheduled = ({ cron, scheduledTime }) => assert.deepEqual([cron, scheduledTime], ["0 3 * * 1", 1000]);
  const status = async (application, path) => (await deliver(application, path)).status;
  assert.equal(await status({ fetch, scheduled }, "/.naru/schedules/cron-1"), 204);
  assert.equal(await status({ fetch, scheduled }, "/.naru/schedules/other"), 404);
  assert.equal(await status({ fetch, scheduled }, "/a/.naru/schedules/cron-1"), 202);
  assert.equal(await status({ fetch }, "/.naru/schedules/cron-1"), 202);
});

test("no spelling of a path passes the patterns of run_worker_first", async () => {
  const fetchInternal = async (url) => new Response("file", { status: url.endsWith("absent") ? 404 : 200 });
  install({ fetchInternal });
  const config = { ...CONFIG, workerFirst: ["/admin/*", "/report.html", "!/admin/logo.png"] };
  const handle = createHandler({ fetch: () => new Response("handler") }, {}, config);
  const text = async (path) => (await handle(new Request(`http://shop${path}`), {})).text();
  for (const path of ["/admin/a", "/%61dmin/a", "//admin/a", "/x%2F..%2Fadmin/a", "/report", "/absent"]) {
    assert.equal(await text(path), "handler", path);
  }
  assert.deepEqual([await text("/a.css"), await text("/admin/logo.png")], ["file", "file"]);
});

test("no URL leads the binding of the assets to another host", async () => {
  install({ fetchInternal: (url) => new Response(url) });
  await assert.rejects(assets.fetch("x:.example.com/a"), /needs an HTTP URL/);
});

test("the first request names what env lacks, and passes an application without fetch", async (t) => {
  const logged = t.mock.method(console, "error", () => {});
  const check = (application) => {
    const request = new Request("http://shop/", { headers: { "user-agent": "kube-probe/naru-first-request" } });
    return createHandler(application, { TITLE: "a" }, CONFIG)(request, { waitUntil() {} });
  };
  assert.equal((await check({ queue() {} })).status, 404);
  assert.equal((await check({ fetch: (_, env) => new Response(env.OPTIONAL) })).status, 200);
  await assert.rejects(check({ fetch: (_, env) => env.NOTES.get(env.TITLE) }), TypeError);
  const lines = logged.mock.calls.map((call) => call.arguments[0].split(":")[0]);
  assert.deepEqual(lines, ["nothing provides env.NOTES"]);
});
