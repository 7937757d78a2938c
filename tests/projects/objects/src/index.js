// A Worker that needs workerd. Each route takes a `name` and, if it waits, `ms` in its query.

import { DurableObject, WorkflowEntrypoint, waitUntil } from "cloudflare:workers";

export class Counter extends DurableObject {
  add(amount) {
    const { kv } = this.ctx.storage;
    const count = (kv.get("count") ?? 0) + amount;
    if (amount > 0) kv.put("count", count);
    return count;
  }

  /** The alarm counts on the object with the name `target`, or on this one. */
  async addLater(ms, target) {
    this.ctx.storage.kv.put("target", target);
    await this.ctx.storage.setAlarm(Date.now() + ms);
  }

  async alarm() {
    const target = this.ctx.storage.kv.get("target");
    await (target ? this.env.COUNTERS.getByName(target) : this).add(1);
  }

  host() {
    return this.env.HOSTNAME;
  }

  /** Stores rows that do not compress, and returns the bytes of all. */
  fill(megabytes) {
    const { sql } = this.ctx.storage;
    sql.exec("CREATE TABLE IF NOT EXISTS filling (bytes BLOB)");
    for (let row = 0; row < megabytes; row++) sql.exec("INSERT INTO filling VALUES (randomblob(1000000))");
    return sql.exec("SELECT total(length(bytes)) AS total FROM filling").one().total;
  }

  fetch(request) {
    const { pathname } = new URL(request.url);
    if (pathname !== "/socket") return Response.json(this.add(pathname === "/add" ? 1 : 0));
    const [client, server] = Object.values(new WebSocketPair());
    this.ctx.acceptWebSocket(server);
    return new Response(null, { status: 101, webSocket: client });
  }

  webSocketMessage(socket, text) {
    socket.send(`${text} ${this.add(1)}`);
  }
}

export class Order extends WorkflowEntrypoint {
  async run({ instanceId, payload }, step) {
    const add = async () => this.env.COUNTERS.getByName(instanceId).add(1);
    // A step whose process is lost runs again at its timeout, which is ten minutes by default.
    const config = { timeout: "30 seconds" };
    const first = await step.do("first", config, add);
    await step.sleep("wait", payload.ms);
    return [first, await step.do("second", config, add)];
  }
}

const ROUTES = {
  "/": ({ env }) => [env.GREETING, env.LIMITS.most, env.TOKEN ?? null],
  "/add": ({ counter }) => counter.add(1),
  "/count": ({ counter }) => counter.add(0),
  "/later": ({ counter, ms, query }) => counter.addLater(ms, query.get("target")),
  "/owner": ({ counter }) => counter.host(),
  "/fill": ({ counter, query }) => counter.fill(Number(query.get("megabytes"))),
  "/order": async ({ env, name, ms }) => (await env.ORDERS.create({ id: name, params: { ms } })).id,
  "/ordered": async ({ env, name }) => (await (await env.ORDERS.get(name)).status()).output,
  "/order-status": async ({ env, name }) => (await (await env.ORDERS.get(name)).status()).status,
  "/note": async ({ env, name }) => (await env.DB.prepare("INSERT INTO notes VALUES (?)").bind(name).run()).meta.changes,
  "/put": ({ env, name }) => env.KV.put(name, "value", { metadata: { name } }),
  "/defer": ({ env, ctx, ms }) => {
    const put = (name, delay) => scheduler.wait(delay).then(() => env.KV.put(name, "value", { metadata: { name } }));
    ctx.waitUntil(put("of-context", ms / 2));
    waitUntil(put("imported", ms));
  },
  "/get": async ({ env, name }) => (await env.KV.getWithMetadata(name)).metadata?.name,
  "/send": async ({ env, name }) => void (await env.JOBS.send({ name })),
  "/limit": async ({ env, name }) => (await env.LIMITER.limit({ key: name })).success,
  "/call": ({ query }) => fetch(query.get("url")).then(({ status }) => status, () => "refused"),
  "/client": ({ request }) => request.headers.get("cf-connecting-ip"),
  "/throw": () => {
    throw new RangeError("out of order");
  },
  "/block": () => {
    for (;;);
  },
};

export default {
  async fetch(request, env, ctx) {
    const { pathname, searchParams: query } = new URL(request.url);
    const name = query.get("name") ?? "default";
    const counter = env.COUNTERS.getByName(name);
    if (pathname === "/socket") return counter.fetch(request);
    // `/add` and `/count`, without RPC.
    if (query.has("fetch")) return counter.fetch(request.url);
    return Response.json((await ROUTES[pathname]({ request, env, ctx, query, name, counter, ms: Number(query.get("ms")) })) ?? null);
  },

  /** Counts each message at its second attempt. */
  async queue({ messages: [message] }, env) {
    if (message.attempts === 1) message.retry();
    else await env.COUNTERS.getByName(message.body.name).add(1);
  },

  async scheduled({ cron }, env) {
    await env.COUNTERS.getByName(cron).add(1);
  },
};
