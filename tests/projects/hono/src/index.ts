// Uses each binding of wrangler.jsonc, for tests/tests/applications/javascript_projects.rs.

import { env } from "cloudflare:workers";
import { Hono } from "hono";
import { env as portableEnv } from "hono/adapter";
import { getConnInfo } from "hono/cloudflare-workers";

// These are read while the module loads.
const settings = `version one: ${env.CURRENCY} ${env.LIMITS.items} ${process.env.API_KEY}`;

const app = new Hono();

app.get("/settings", (c) => c.text(settings));
app.get("/portable", (c) => c.text(`${portableEnv(c).API_KEY} ${typeof portableEnv(c).DB}`));
app.get("/client", (c) => c.text(getConnInfo(c).remote.address ?? "none"));
app.get("/terms", (c) => c.env.ASSETS.fetch(new URL("/terms.txt", c.req.url)));

app.get("/kv", async (c) => {
  await c.env.SESSIONS.put("user:kim", "안녕", { expirationTtl: 600, metadata: { role: "admin" } });
  await c.env.SESSIONS.put("other", "");
  const { keys } = await c.env.SESSIONS.list({ prefix: "user:" });
  const listed = keys.map((key) => `${key.name} ${key.metadata.role} ${key.expiration > Date.now() / 1000}`);
  return c.text(`${await c.env.SESSIONS.get("user:kim")} ${listed}`);
});
app.get("/kv/:key", async (c) => c.text((await c.env.SESSIONS.get(c.req.param("key"))) ?? "none"));

app.get("/d1", async (c) => {
  const insert = c.env.DB.prepare("INSERT INTO orders (item) VALUES (?)");
  const failure = await c.env.DB.batch([insert.bind("lost"), insert.bind(null)]).catch(String);
  const { meta } = await insert.bind("tea").run();
  const items = await c.env.DB.prepare("SELECT group_concat(item) AS items FROM orders").first("items");
  return c.text(`${failure.includes("NOT NULL")} ${meta.changes} ${meta.last_row_id} ${items}`);
});

app.put("/files/:key", async (c) => {
  const options = { httpMetadata: c.req.raw.headers, customMetadata: { by: "kim" } };
  await c.env.FILES.put(c.req.param("key"), c.req.raw.body, options);
  return c.body(null, 201);
});
app.get("/files/:key", async (c) => {
  const object = await c.env.FILES.get(c.req.param("key"));
  return object ? new Response(object.body) : c.text("none");
});
app.get("/files", async (c) => {
  const { objects } = await c.env.FILES.list();
  return c.text(
    objects.map((o) => `${o.key} ${o.size} ${o.httpMetadata.contentType} ${o.customMetadata.by}`).join(),
  );
});

app.get("/signup", (c) => {
  c.executionCtx.waitUntil(c.env.MAIL.send({ to: "kim" }));
  return c.text("welcome");
});

export default {
  fetch: app.fetch,
  async scheduled(controller, env) {
    await env.SESSIONS.put("tick", controller.cron);
  },
  async queue(batch, env) {
    for (const message of batch.messages) {
      if (message.attempts === 1) message.retry({ delaySeconds: 1 });
      else await env.SESSIONS.put("mail", `${batch.queue} to ${message.body.to}`);
    }
  },
};
