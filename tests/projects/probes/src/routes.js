// Routes that show how requests are served. Their clients are wire.mjs and the test in Rust.

import { spawnSync } from "node:child_process";
import { sleep } from "./support.js";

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

export const routes = {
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
    await undefined;
    handledLate.catch(() => {});
    ctx.waitUntil(sleep(50).then(() => console.log("finished later")));
    return new Response("accepted");
  },
  throw: startProgram,
  // The parser exhausts the native stack before the engine's own limit.
  crash: () => Response.json(JSON.parse("[".repeat(100_000))),
};
