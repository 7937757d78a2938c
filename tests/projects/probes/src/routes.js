// Routes that show how requests are served. Their clients are wire.mjs and the test in Rust.

import { spawnSync } from "node:child_process";
import { gzipSync } from "node:zlib";
import { sleep, streamOf } from "./support.js";

function startProgram() {
  return new Response(spawnSync("ls").stdout);
}

const atLoad = { greeting: await Promise.resolve(process.env.GREETING), random: Math.random(), time: Date.now() };

async function* ticks() {
  for (;;) {
    yield new TextEncoder().encode("data: tick\n\n");
    await sleep(20);
  }
}

const BODIES = {
  none: () => null,
  text: () => "head+tail",
  stream: () => streamOf("head", "+tail"),
  fixed: () => streamOf("head+tail").pipeThrough(new FixedLengthStream(9)),
  gzip: () => gzipSync("head+tail"),
};

const argumentsOf = (request) => JSON.parse(new URL(request.url).searchParams.get("with"));
const appendTail = () => new TransformStream({ flush: (out) => out.enqueue(new TextEncoder().encode("+tail")) });

let [visitor, seenByTimer] = ["nobody", "nobody"];

export const routes = {
  respond(request) {
    const { body, ...init } = argumentsOf(request);
    return new Response(BODIES[body](), init);
  },
  async relay(request) {
    const { url, change, clone } = argumentsOf(request);
    const source = await fetch(url);
    if (clone) await source.clone().text();
    return change ? new Response(source.body.pipeThrough(appendTail()), source) : source;
  },
  request: async (request) =>
    Response.json([
      request.method,
      request.url.replace(/^.*?\/request/, ""),
      request.headers.get("x-name"),
      request.body === null,
      await request.text(),
    ]),
  forget() {
    visitor = "alice";
    setInterval(() => (seenByTimer = visitor), 20);
    return new Response();
  },
  async next() {
    await sleep(50);
    visitor = "bob";
    await sleep(50);
    return Response.json(seenByTimer === "bob");
  },
  /** The errors for the hosts of queues and guarded files. Only Naru has them. */
  async inward() {
    const redirect = { body: "none", status: 302, headers: { location: "http://assets.naru.internal/" } };
    const urls = [
      "http://%41ssets.NARU.internal.:80/",
      "http://queue.naru.internal/mail",
      `http://probes/respond?with=${JSON.stringify(redirect)}`,
    ];
    return Response.json(await Promise.all(urls.map((url) => fetch(url).catch(String))));
  },
  load: () => Response.json(atLoad),
  echo: (request) =>
    new Response(request.body, {
      headers: [
        ["set-cookie", "a=1"],
        ["set-cookie", "b=2"],
        ["x-url", request.url],
      ],
    }),
  events: () =>
    new Response(ReadableStream.from(ticks()), {
      headers: { "content-type": "text/event-stream", connection: "keep-alive" },
    }),
  async later(_request, _env, ctx) {
    const handledLate = Promise.reject(new Error("handled late"));
    Promise.reject(new Error("nobody awaits this"));
    for (let job = 0; job < 20; job++) await undefined;
    handledLate.catch(() => {});
    ctx.waitUntil(sleep(50).then(() => console.log("finished later")));
    return new Response("accepted");
  },
  throw: startProgram,
  // The engine traps if the host gets a value of the wrong type.
  crash: () => globalThis[Symbol.for("naru.host")].keyValue.get(1, 2),
};
