// `/` lists the probes, and `/NAME` runs one. The other routes show how the interpreter serves requests.

import { readFileSync } from "node:fs";
import { gzipSync } from "node:zlib";
import { probes, sleep } from "./probes.js";

const atLoad = { greeting: await Promise.resolve(process.env.GREETING), random: Math.random(), time: Date.now() };

async function* ticks() {
  for (;;) {
    yield new TextEncoder().encode("data: tick\n\n");
    await sleep(20);
  }
}

const routes = {
  "": () => Response.json(Object.keys(probes)),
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
  later(_, context) {
    context.waitUntil(sleep(50).then(() => console.log("finished later")));
    return new Response("accepted");
  },
  throw: function readSettings() {
    return new Response(readFileSync("settings"));
  },
  // The parser exhausts the native stack before the engine's own limit.
  crash: () => Response.json(JSON.parse("[".repeat(100_000))),
  "upstream/plain": () => new Response("ok"),
  "upstream/gzip": () => new Response(gzipSync("ok"), { headers: { "content-encoding": "gzip" } }),
  "upstream/redirect": () => new Response(null, { status: 302, headers: { location: "plain" } }),
  "upstream/inward": () => Response.redirect("http://assets.naru.internal/"),
};

export default {
  async fetch(request, _, context) {
    const name = new URL(request.url).pathname.slice(1);
    if (name in routes) return routes[name](request, context);
    try {
      await probes[name](request);
      return new Response("ok");
    } catch (error) {
      return new Response(String(error));
    }
  },
};
