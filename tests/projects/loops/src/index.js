// A service that calls itself, for tests/tests/applications/call_chains.rs. Paths are /ROUTE/CALLS_LEFT.

import axios from "axios";

const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));
const call = async (url, init) => (await fetch(url, init)).text();

const routes = {
  fetch: (next) => call(next),
  axios: async (next) => (await axios(next)).data,
  forge: (next) => call(next, { headers: { "naru-call-chain": "1 #1" } }),
  delayed: (next) => sleep(20).then(() => call(next)),

  /** Responds with the number of requests that were served. */
  async fan(next) {
    const counts = await Promise.allSettled([next, next].map((url) => call(url, { method: "POST" })));
    return counts.reduce((sum, { value }) => sum + (Number(value) || 0), 1);
  },

  afterwards(next, context) {
    const log = (error) => console.log(`${next} has failed: ${error.message}`);
    context.waitUntil(routes.delayed(next).catch(log));
  },

  /** Keeps the instance's clock in its own task, which then also runs the timers of other requests. */
  hold() {
    setInterval(() => {}, 1);
    return new ReadableStream({ start: (controller) => controller.enqueue(new Uint8Array(1)) });
  },
};

export default {
  async fetch({ url, headers }, _env, context) {
    const [, route, left] = new URL(url).pathname.split("/");
    if (!Number(left)) return new Response(`${headers.get("traceparent")} ${headers.get("naru-call-chain")}`);
    try {
      return new Response(await routes[route](`http://loops/${route}/${left - 1}`, context));
    } catch (error) {
      return new Response(error.message);
    }
  },
};
