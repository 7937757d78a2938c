// One real operation with each of the libraries that backends use most.

import { createOpenAICompatible } from "@ai-sdk/openai-compatible";
import { decode, encode } from "@auth/core/jwt";
import { GetObjectCommand, PutObjectCommand, S3Client } from "@aws-sdk/client-s3";
import { TZDate } from "@date-fns/tz";
import { CloudflareClient, createTransport } from "@sentry/cloudflare";
import { createClient } from "@supabase/supabase-js";
import { initTRPC } from "@trpc/server";
import { fetchRequestHandler } from "@trpc/server/adapters/fetch";
import { streamText } from "ai";
import { AwsClient } from "aws4fetch";
import axios from "axios";
import { compare, hash } from "bcryptjs";
import { memoryAdapter } from "better-auth/adapters/memory";
import { betterAuth } from "better-auth/minimal";
import { addMonths } from "date-fns/addMonths";
import { format } from "date-fns/format";
import dayjs from "dayjs";
import timezone from "dayjs/plugin/timezone.js";
import utc from "dayjs/plugin/utc.js";
import { drizzle } from "drizzle-orm/d1";
import { integer, sqliteTable, text } from "drizzle-orm/sqlite-core";
import { createSchema, createYoga } from "graphql-yoga";
import { Hono } from "hono";
import { env as variables } from "hono/adapter";
import { setSignedCookie } from "hono/cookie";
import { jwt, sign } from "hono/jwt";
import { createInstance } from "i18next";
import { SignJWT, generateKeyPair, jwtVerify } from "jose";
import jsonwebtoken from "jsonwebtoken";
import { Kysely } from "kysely";
import { D1Dialect } from "kysely-d1";
import { DateTime } from "luxon";
import { marked } from "marked";
import { nanoid } from "nanoid";
import { OpenAI } from "openai";
import { Client } from "pg";
import postgres from "postgres";
import { Suspense, createElement, use } from "react";
import { renderToReadableStream } from "react-dom/server.edge";
import sanitizeHtml from "sanitize-html";
import Stripe from "stripe";
import { v4, v5, v7, version } from "uuid";
import * as z from "zod";
import { attempt, pick, respondWith } from "../support.js";

const SECRET = "a secret of the probes, with 32 bytes or more";
const INSTANT = "2024-03-10T07:30:00Z";
const CREDENTIALS = { accessKeyId: "id", secretAccessKey: SECRET };

const jsonAt = (servers, value) =>
  respondWith(servers, { body: JSON.stringify(value), headers: { "content-type": "application/json" } });
const postJson = (url, value, headers) =>
  new Request(url, {
    method: "POST",
    body: JSON.stringify(value),
    headers: { "content-type": "application/json", ...headers },
  });

/** The base URL of an API that streams a chat's reply. */
function chatAt(servers) {
  const choices = [{ delta: { content: "안" } }, { delta: { content: "녕" }, finish_reason: "stop" }];
  const events = choices.map((choice) => `data: ${JSON.stringify({ choices: [choice] })}\n\n`);
  return respondWith(servers, {
    body: `${events.join("")}data: [DONE]\n\n`,
    headers: { "content-type": "text/event-stream" },
  });
}

const createTable = (db, name) =>
  db.exec(`DROP TABLE IF EXISTS ${name}\nCREATE TABLE ${name} (id INTEGER PRIMARY KEY, title TEXT)`);

export const probes = {
  async hono({ env }) {
    const app = new Hono().use(jwt({ secret: SECRET, alg: "HS256" })).post("/:name", async (c) => {
      await setSignedCookie(c, "user", c.req.param("name"), SECRET);
      return c.json([variables(c).GREETING, c.get("jwtPayload"), await c.req.json()]);
    });
    const response = await app.fetch(
      postJson("http://a/김", [1], { authorization: `Bearer ${await sign({ a: 1 }, SECRET)}` }),
      env,
    );
    return [response.headers, await response.json()];
  },
  async drizzle({ env }) {
    await createTable(env.DB, "drizzle");
    const [db, table] = [drizzle(env.DB), sqliteTable("drizzle", { id: integer().primaryKey(), title: text() })];
    return db.batch([
      db
        .insert(table)
        .values([{ title: "é" }, {}])
        .returning(),
      db.select().from(table).limit(1),
    ]);
  },
  async kysely({ env }) {
    await createTable(env.DB, "kysely");
    const db = new Kysely({ dialect: new D1Dialect({ database: env.DB }) });
    return [
      await db.insertInto("kysely").values({ title: "a" }).execute(),
      await db.selectFrom("kysely").selectAll().execute(),
    ];
  },
  async pg({ servers }) {
    const client = new Client(servers.postgres);
    await client.connect();
    return (await client.query("SELECT 42 AS n").finally(() => client.end())).rows;
  },
  async postgres({ servers }) {
    const sql = postgres(servers.postgres, { fetch_types: false });
    return sql`SELECT 42 AS n`.simple().finally(() => sql.end());
  },
  async supabase({ servers }) {
    const { data, error, statusText } = await createClient(`${servers.http}/echo`, "key")
      .from("a")
      .update({ b: 1 })
      .eq("c", "é")
      .select();
    return [error, statusText, pick(data, "method url body")];
  },

  async jose() {
    const { privateKey, publicKey } = await generateKeyPair("ES256");
    return jwtVerify(await new SignJWT({ a: 1 }).setProtectedHeader({ alg: "ES256" }).sign(privateKey), publicKey);
  },
  async jsonwebtoken() {
    const { sign, verify } = jsonwebtoken;
    const token = sign({ a: 1, iat: 2 }, SECRET);
    return [token, verify(token, SECRET), await attempt(() => verify(token, "wrong"))];
  },
  async authjs() {
    const options = { secret: SECRET, salt: "a" };
    return (await decode({ ...options, token: await encode({ ...options, token: { name: "김" } }) })).name;
  },
  async betterAuth() {
    const database = memoryAdapter({ user: [], session: [], account: [], verification: [] });
    const auth = betterAuth({
      baseURL: "http://a",
      secret: SECRET,
      database,
      emailAndPassword: { enabled: true },
      telemetry: { enabled: false },
    });
    const response = await auth.handler(
      postJson("http://a/api/auth/sign-up/email", { name: "김", email: "kim@example.com", password: SECRET }),
    );
    const headers = new Headers({ cookie: response.headers.getSetCookie()[0].split(";")[0] });
    return (await auth.api.getSession({ headers })).user.name;
  },
  async bcryptjs() {
    const hashed = await hash("é", "$2b$04$abcdefghijklmnopqrstuu");
    return [hashed, await compare("é", hashed)];
  },

  async stripe({ servers }) {
    const { hostname: host, port } = new URL(servers.http);
    const stripe = new Stripe("key", { host, port, protocol: "http" });
    const [payload, secret] = ['{"id":"é"}', SECRET];
    const signature = await stripe.webhooks.generateTestHeaderStringAsync({ payload, secret });
    return [
      (await stripe.rawRequest("POST", "/echo", { metadata: { a: "é" } })).body,
      await stripe.webhooks.constructEventAsync(payload, signature, secret),
    ];
  },
  async openai({ servers }) {
    const client = new OpenAI({ apiKey: "key", baseURL: chatAt(servers) });
    return Array.fromAsync(await client.chat.completions.create({ model: "a", messages: [], stream: true }));
  },
  async ai({ servers }) {
    const model = createOpenAICompatible({ name: "a", baseURL: chatAt(servers) })("b");
    return streamText({ model, prompt: "c" }).toTextStreamResponse().text();
  },
  async aws4fetch() {
    const client = new AwsClient({ ...CREDENTIALS, service: "sqs", region: "a" });
    return (await client.sign("http://a/é b?c=*", { body: "d", aws: { datetime: "20240101T000000Z" } })).headers;
  },
  async s3({ servers }) {
    const endpoint = respondWith(servers, { body: "é", headers: { etag: '"a"' } });
    const client = new S3Client({ region: "a", credentials: CREDENTIALS, endpoint, forcePathStyle: true });
    const object = { Bucket: "files", Key: "é b" };
    const { ETag } = await client.send(new PutObjectCommand({ ...object, Body: "é" }));
    return [ETag, await (await client.send(new GetObjectCommand(object))).Body.transformToString()];
  },
  async axios({ servers }) {
    const { data } = await axios.post(`${servers.http}/echo`, { a: "é" }, { params: { b: [1] } });
    return [
      pick(data, "method url body"),
      (await axios(jsonAt(servers, [1]))).data,
      await attempt(() => axios(respondWith(servers, { status: 404 }))),
    ];
  },
  async sentry() {
    const { promise, resolve } = Promise.withResolvers();
    const transport = (options) => createTransport(options, async ({ body }) => resolve(body) ?? {});
    const client = new CloudflareClient({ dsn: "http://key@a/1", integrations: [], stackParser: () => [], transport });
    client.captureException(new RangeError("é"));
    await client.flush(60_000);
    return JSON.parse((await promise).split("\n")[2]).exception;
  },

  async trpc() {
    const { procedure, router } = initTRPC.create();
    const double = procedure.input(Number).mutation(({ input }) => input * 2);
    return (
      await fetchRequestHandler({ endpoint: "", req: postJson("http://a/double", 2), router: router({ double }) })
    ).json();
  },
  async graphqlYoga() {
    const schema = createSchema({
      typeDefs: "type Query { a(b: String): String }",
      resolvers: { Query: { a: (_, { b }) => b } },
    });
    return (await createYoga({ schema }).fetch(postJson("http://a/graphql", { query: '{ a(b: "é") }' }))).json();
  },
  async zod() {
    const schema = z.object({ url: z.url(), at: z.coerce.date(), face: z.emoji() });
    return [
      schema.parse({ url: "http://한국.kr", at: INSTANT, face: "😀" }),
      z.flattenError(schema.safeParse({ url: "a" }).error),
    ];
  },
  async react() {
    const title = Promise.resolve("<é>");
    const page = await renderToReadableStream(
      createElement(
        Suspense,
        {},
        createElement(() => createElement("h1", {}, use(title))),
      ),
    );
    await page.allReady;
    return new Response(page).text();
  },
  marked: async () => marked("# é\n\n| a |\n| - |\n| *b* [c](/한) |"),
  sanitizeHtml: async () => sanitizeHtml('<a href="javascript:a" onclick=b>&eacute;<script>c</script>'),
  async uuid() {
    return [version(v4()), version(v7()), v5("é", v5.URL)];
  },
  nanoid: async () => /^[\w-]{21}$/.test(nanoid()),

  async dateFns() {
    return format(addMonths(INSTANT, 11), "PPPPpp");
  },
  dateFnsTz: async () => new TZDate(INSTANT, "America/New_York").toISOString(),
  async luxon() {
    const time = DateTime.fromISO(INSTANT, { zone: "America/New_York" }).minus({ hours: 1 });
    return [time.toISO(), time.toLocaleString(DateTime.DATE_FULL)];
  },
  async dayjs() {
    return dayjs.extend(utc).extend(timezone)(INSTANT).tz("Asia/Seoul").format();
  },
  async i18next() {
    const translation = { item_one: "one", item_few: "few", item_many: "many", price: "{{n, currency(EUR)}}" };
    const t = await createInstance().init({ lng: "pl", resources: { pl: { translation } } });
    return [[1, 3, 5].map((count) => t("item", { count })), t("price", { n: 12345.5 })];
  },
};
