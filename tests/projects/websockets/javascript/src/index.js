// The server of ../../transcripts.mjs, and of Autobahn at /echo.

import { AsyncLocalStorage } from "node:async_hooks";
import { Hono } from "hono";
import { upgradeWebSocket } from "hono/cloudflare-workers";
import { cors } from "hono/cors";

const visitor = new AsyncLocalStorage();
const upgrade = (webSocket, headers) => new Response(null, { status: 101, webSocket, headers });

function attempt(action) {
  try {
    return action() ?? "ok";
  } catch (error) {
    return error.name;
  }
}

function accepted(options) {
  const [client, server] = Object.values(new WebSocketPair());
  server.accept(options);
  return [client, server];
}

const commands = {
  close: (socket) => socket.close(4000, "안녕"),
  closeWithoutCode: (socket) => socket.close(),
  sendAfterClose: (socket) => [socket.close(1000), socket.readyState, attempt(() => socket.send("late"))],
  later: (socket) => void setTimeout(() => socket.send("timer"), 10),
  burst: (socket) => Array.from({ length: 300 }, (_, index) => socket.send(`${index}`)).length,
  fail() {
    throw new Error("the handler has failed");
  },
  types(socket) {
    const bytes = Uint8Array.of(1, 2, 3, 4);
    for (const data of [bytes.buffer, bytes.subarray(1, 3), new Blob(["blob"]), 7, {}, null, ""]) socket.send(data);
  },
};

/** Runs commands, and echoes other messages. At the end, it posts its events to the URL in `report`. */
function record(c) {
  const { report, halfOpen, binaryType } = c.req.query();
  const [client, server] = accepted(halfOpen && { allowHalfOpen: true });
  const events = [[c.req.header("upgrade"), c.req.header("connection"), c.req.raw.body, server.binaryType]];
  if (binaryType) server.binaryType = binaryType;
  server.send("early");
  server.addEventListener("open", () => events.push("open"));
  server.addEventListener("error", (event) => events.push([`${event}`, server.readyState]));
  server.addEventListener("message", ({ data }) => {
    events.push([data.constructor.name, visitor.getStore()]);
    events.push(Object.hasOwn(commands, data) ? commands[data](server) : server.send(data));
  });
  server.onclose = ({ code, reason, wasClean }) => {
    events.push([code, reason, wasClean, server.readyState, attempt(() => server.send("last"))]);
    if (server.readyState === WebSocket.CLOSING) server.close(4001, "mine");
    c.executionCtx.waitUntil(scheduler.wait(1).then(() => fetch(report, { method: "POST", body: JSON.stringify(events) })));
  };
  const protocol = c.req.header("sec-websocket-protocol")?.split(",").at(-1).trim();
  return upgrade(client, { "set-cookie": "a=1", ...(protocol && { "sec-websocket-protocol": protocol }) });
}

/** The events of a pair of which the application accepts both ends. */
async function localPair() {
  const [[first, second], events] = [accepted(), []];
  second.send("queued");
  first.accept();
  first.onmessage = ({ data, origin }) => events.push([data, origin]) && first.close(3000, "done");
  second.onclose = ({ code }) => events.push(["second", code, second.readyState]) && second.close();
  events.push("before");
  const { code, reason, wasClean } = await new Promise((resolve) => (first.onclose = resolve));
  return [...events, code, reason, wasClean, first.readyState];
}

async function api() {
  const fresh = () => new WebSocketPair()[0];
  const close = (...args) => attempt(() => accepted()[1].close(...args));
  const { readyState, url, protocol, extensions, bufferedAmount, onmessage, OPEN } = fresh();
  const closeEvent = ({ code, reason, wasClean }) => [code, reason, wasClean];
  const messageEvent = ({ data, origin, lastEventId, source, ports }) => [data, origin, lastEventId, source, ports];
  const errorEvent = ({ message, filename, lineno, colno, error }) => [message, filename, lineno, colno, error];
  return {
    fresh: { readyState, url, protocol, extensions, bufferedAmount, onmessage, OPEN, tag: `${fresh()}` },
    constants: { ...WebSocket },
    iterable: attempt(() => [...new WebSocketPair()].length),
    unaccepted: [attempt(() => fresh().send("a")), attempt(() => fresh().close())],
    acceptedTwice: attempt(() => accepted()[1].accept()),
    codes: [0, 999, 1000, 1001, 1004, 1005, 1006, 1011, 1014, 1015, 3000, 4999, 5000, "1000"].map((code) => close(code)),
    reasons: [close(undefined, "a"), close(undefined, ""), close(1000, "가".repeat(41)), close(1000, "가".repeat(42))],
    binaryType: attempt(() => Object.assign(fresh(), { binaryType: "other" }).binaryType),
    responses: [
      () => new Response(null, { status: 101 }),
      () => new Response(null, { webSocket: fresh() }),
      () => new Response("a", { status: 101, webSocket: fresh() }),
      () => upgrade({}),
      () => upgrade(fresh()).clone(),
      () => new Response(null, upgrade(fresh())).webSocket instanceof WebSocket,
      () => upgrade(fresh()).ok,
    ].map(attempt),
    closeEvents: [new CloseEvent("close"), new CloseEvent("close", { code: 1, reason: "a", wasClean: true })].map(closeEvent),
    messageEvent: messageEvent(new MessageEvent("message", { data: 1 })),
    errorEvent: errorEvent(new ErrorEvent("error", { message: "a" })),
    localPair: await localPair(),
  };
}

export default new Hono()
  .get("/api", async (c) => c.json(await api()))
  .get("/record", (c) => visitor.run("kim", record, c))
  .get("/refuse", (c) => c.text("who are you?", 401))
  .get("/outgoing", async (c) => {
    const calls = [async () => new WebSocket("ws://other/"), () => fetch("http://other/", { headers: { upgrade: "websocket" } })];
    return c.json(await Promise.all(calls.map((call) => call().catch(String))));
  })
  .get("/echo", () => {
    const [client, server] = accepted();
    server.binaryType = "arraybuffer";
    server.onmessage = ({ data }) => server.send(data);
    return upgrade(client);
  })
  .get("/brief", () => {
    const [client, server] = accepted();
    server.send("bye");
    server.close(1008, "full");
    return upgrade(client);
  })
  .get(
    "/framework",
    cors(),
    (c, next) => next().then(() => c.header("set-cookie", "b=2")),
    upgradeWebSocket(() => ({
      onMessage: ({ data }, socket) => socket.send(`${data} ${socket.readyState}`),
      onClose: (_event, socket) => socket.close(),
    })),
  );
