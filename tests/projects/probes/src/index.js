// `GET /probes/AREA` lists the probes of src/areas/AREA.js, and `POST` runs one. See run.mjs.

import { routes } from "./routes.js";
import { describe } from "./support.js";

const load = (area) => import(`./areas/${area}.js`);

async function run(area, request, env, ctx) {
  const { probes } = await load(area);
  if (request.method === "GET") return Object.keys(probes);
  const { name, servers } = await request.json();
  try {
    return { value: describe(await probes[name]({ env, ctx, request, servers })) };
  } catch (error) {
    console.error(`${area}/${name}:`, error);
    return { error: String(error) };
  }
}

export default {
  async fetch(request, env, ctx) {
    const [, route, area] = new URL(request.url).pathname.split("/");
    if (route === "probes") return Response.json(await run(area, request, env, ctx));
    return routes[route]?.(request, env, ctx) ?? new Response(null, { status: 404 });
  },
  queue: async (...args) => (await load("queues")).queue(...args),
};
