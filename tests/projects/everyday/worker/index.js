import { json, log } from "./handler.js";

const ROUTES = {
  "/": () => new Response("ready"),
  "/json": json,
  "/log": log,
  "/rows": async (_, env) => Response.json((await env.DB.prepare("SELECT * FROM orders LIMIT 1000").all()).results),
  "/blob": async (request, env) => {
    if (request.method === "GET") return new Response((await env.BUCKET.get("blob")).body);
    await env.BUCKET.put("blob", request.body);
    return new Response();
  },
};

export default { fetch: (request, env) => ROUTES[new URL(request.url).pathname](request, env) };
