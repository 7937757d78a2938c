// Conversations with the servers in javascript/ and python/. Each gives a transcript of both sides.

import { createHash } from "node:crypto";
import { once } from "node:events";
import { createServer, get } from "node:http";
import { json, text } from "node:stream/consumers";
import WebSocket from "ws";

const close = (socket) => socket.close(1000);
/** The lengths at which a frame's header changes, and one that takes many reads. */
const LENGTHS = [0, 125, 126, 65535, 65536, 700_000];

/** The client sends `messages`. When it has received `count` messages, it calls `end`. */
const common = {
  text: { messages: ["a", "\ufeff안녕 🙂", ""], count: 4 },
  binary: { messages: LENGTHS.map((length) => Buffer.alloc(length, "naru!")), count: 7 },
  subprotocol: { protocols: ["one", "two"], count: 1 },
  clientCloses: { count: 1, end: (socket) => socket.close(4321, "잘 가") },
  clientClosesWithoutCode: { count: 1, end: (socket) => socket.close() },
  clientVanishes: { count: 1, end: (socket) => socket.terminate() },
  serverCloses: { messages: ["close"] },
  serverClosesWithoutCode: { messages: ["closeWithoutCode"] },
  sendAfterClose: { messages: ["sendAfterClose"] },
  timer: { messages: ["later"], count: 2 },
  burst: { messages: ["burst"], count: 301 },
  failure: { messages: ["fail"], hasReport: false },
  closedAtOnce: { path: "/brief" },
  refused: { path: "/refuse" },
  unknownPath: { path: "/unknown" },
  framework: { path: "/framework", messages: ["hello"], count: 1 },
  frameworkWithoutHandshake: { path: "/framework", isPlain: true },
  withoutHandshake: { path: "/echo", isPlain: true },
};

export const scenarios = {
  javascript: {
    ...common,
    api: { path: "/api", isPlain: true },
    types: { messages: ["types"], count: 8 },
    arrayBuffer: { path: "/record?binaryType=arraybuffer", messages: [Buffer.from("a")], count: 2 },
    halfOpen: { path: "/record?halfOpen=1", count: 1 },
  },
  python: {
    ...common,
    acceptAgain: { messages: ["acceptAgain"], count: 2 },
    returnsWhileOpen: { path: "/leave" },
    returnsBeforeAccept: { path: "/ignore" },
  },
};

/** Node.js does not resolve `*.localhost`. */
const connection = { family: 4, lookup: (_name, _options, done) => done(null, "127.0.0.1", 4) };

async function describeResponse(response) {
  const body = await (response.statusCode === 200 ? json : text)(response);
  return response.statusCode === 500 ? [500] : [response.statusCode, body];
}

function describeMessage(data, isBinary) {
  if (data.length > 100) return [isBinary, data.length, createHash("sha256").update(data).digest("hex")];
  return isBinary ? [...data] : data.toString();
}

function converse(url, { protocols, messages = [], count, end = close }) {
  const socket = new WebSocket(url, protocols, { ...connection, perMessageDeflate: false });
  const seen = { received: [] };
  socket.on("upgrade", ({ headers }) => (seen.headers = [headers["set-cookie"], headers["sec-websocket-protocol"]]));
  socket.on("open", () => messages.forEach((message) => socket.send(message)));
  socket.on("message", (...message) => seen.received.push(describeMessage(...message)) === count && end(socket));
  socket.on("error", ({ message }) => (seen.error = message));
  return new Promise((resolve) => {
    socket.on("unexpected-response", async (_, response) => resolve({ response: await describeResponse(response) }));
    socket.on("close", (code, reason) => resolve({ ...seen, close: [code, reason.toString()] }));
  });
}

/** `host` is an address at which the server reaches this process. */
export async function transcribe(base, host, scenario) {
  const url = new URL(scenario.path ?? "/record", base);
  if (scenario.isPlain) return { response: await describeResponse(...(await once(get(url, connection), "response"))) };
  const collector = createServer().listen(0, host).unref();
  await once(collector, "listening");
  url.searchParams.set("report", `http://${host}:${collector.address().port}/`);
  const report = once(collector, "request").then(([request, response]) => json(request).finally(() => response.end()));
  const client = await converse(url, scenario);
  return (scenario.hasReport ?? url.pathname === "/record") && client.close ? { ...client, server: await report } : client;
}
