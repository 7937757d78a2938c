// One real operation with each of the libraries that backends use most. Each is loaded by its probe.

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
    const [{ Hono }, adapter, cookie, { jwt, sign }] = await Promise.all([
      import("hono"),
      import("hono/adapter"),
      import("hono/cookie"),
      import("hono/jwt"),
    ]);
    const app = new Hono().use(jwt({ secret: SECRET, alg: "HS256" })).post("/:name", async (c) => {
      await cookie.setSignedCookie(c, "user", c.req.param("name"), SECRET);
      return c.json([adapter.env(c).GREETING, c.get("jwtPayload"), await c.req.json()]);
    });
    const response = await app.fetch(
      postJson("http://a/김", [1], { authorization: `Bearer ${await sign({ a: 1 }, SECRET)}` }),
      env,
    );
    return [response.headers, await response.json()];
  },
  async drizzle({ env }) {
    const [{ drizzle }, { integer, sqliteTable, text }] = await Promise.all([
      import("drizzle-orm/d1"),
      import("drizzle-orm/sqlite-core"),
    ]);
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
    const [{ Kysely }, { D1Dialect }] = await Promise.all([import("kysely"), import("kysely-d1")]);
    await createTable(env.DB, "kysely");
    const db = new Kysely({ dialect: new D1Dialect({ database: env.DB }) });
    return [
      await db.insertInto("kysely").values({ title: "a" }).execute(),
      await db.selectFrom("kysely").selectAll().execute(),
    ];
  },
  async pg({ servers }) {
    const { Client } = await import("pg");
    const client = new Client(servers.postgres);
    await client.connect();
    return (await client.query("SELECT 42 AS n").finally(() => client.end())).rows;
  },
  async postgres({ servers }) {
    const sql = (await import("postgres")).default(servers.postgres, { fetch_types: false });
    return sql`SELECT 42 AS n`.simple().finally(() => sql.end());
  },
  async supabase({ servers }) {
    const { createClient } = await import("@supabase/supabase-js");
    const { data, error, statusText } = await createClient(`${servers.http}/echo`, "key")
      .from("a")
      .update({ b: 1 })
      .eq("c", "é")
      .select();
    return [error, statusText, pick(data, "method url body")];
  },

  async jose() {
    const { SignJWT, generateKeyPair, jwtVerify } = await import("jose");
    const { privateKey, publicKey } = await generateKeyPair("ES256");
    return jwtVerify(await new SignJWT({ a: 1 }).setProtectedHeader({ alg: "ES256" }).sign(privateKey), publicKey);
  },
  async jsonwebtoken() {
    const { sign, verify } = (await import("jsonwebtoken")).default;
    const token = sign({ a: 1, iat: 2 }, SECRET);
    return [token, verify(token, SECRET), await attempt(() => verify(token, "wrong"))];
  },
  async authjs() {
    const { decode, encode } = await import("@auth/core/jwt");
    const options = { secret: SECRET, salt: "a" };
    return (await decode({ ...options, token: await encode({ ...options, token: { name: "김" } }) })).name;
  },
  async betterAuth() {
    const [{ betterAuth }, { memoryAdapter }] = await Promise.all([
      import("better-auth/minimal"),
      import("better-auth/adapters/memory"),
    ]);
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
    const { compare, hash } = await import("bcryptjs");
    const hashed = await hash("é", "$2b$04$abcdefghijklmnopqrstuu");
    return [hashed, await compare("é", hashed)];
  },

  async stripe({ servers }) {
    const { hostname: host, port } = new URL(servers.http);
    const stripe = new (await import("stripe")).default("key", { host, port, protocol: "http" });
    const [payload, secret] = ['{"id":"é"}', SECRET];
    const signature = await stripe.webhooks.generateTestHeaderStringAsync({ payload, secret });
    return [
      (await stripe.rawRequest("POST", "/echo", { metadata: { a: "é" } })).body,
      await stripe.webhooks.constructEventAsync(payload, signature, secret),
    ];
  },
  async openai({ servers }) {
    const client = new (await import("openai")).OpenAI({ apiKey: "key", baseURL: chatAt(servers) });
    return Array.fromAsync(await client.chat.completions.create({ model: "a", messages: [], stream: true }));
  },
  async ai({ servers }) {
    const [{ streamText }, { createOpenAICompatible }] = await Promise.all([
      import("ai"),
      import("@ai-sdk/openai-compatible"),
    ]);
    const model = createOpenAICompatible({ name: "a", baseURL: chatAt(servers) })("b");
    return streamText({ model, prompt: "c" }).toTextStreamResponse().text();
  },
  async aws4fetch() {
    const client = new (await import("aws4fetch")).AwsClient({ ...CREDENTIALS, service: "sqs", region: "a" });
    return (await client.sign("http://a/é b?c=*", { body: "d", aws: { datetime: "20240101T000000Z" } })).headers;
  },
  async s3({ servers }) {
    const { GetObjectCommand, PutObjectCommand, S3Client } = await import("@aws-sdk/client-s3");
    const endpoint = respondWith(servers, { body: "é", headers: { etag: '"a"' } });
    const client = new S3Client({ region: "a", credentials: CREDENTIALS, endpoint, forcePathStyle: true });
    const object = { Bucket: "files", Key: "é b" };
    const { ETag } = await client.send(new PutObjectCommand({ ...object, Body: "é" }));
    return [ETag, await (await client.send(new GetObjectCommand(object))).Body.transformToString()];
  },
  async axios({ servers }) {
    const axios = (await import("axios")).default;
    const { data } = await axios.post(`${servers.http}/echo`, { a: "é" }, { params: { b: [1] } });
    return [
      pick(data, "method url body"),
      (await axios(jsonAt(servers, [1]))).data,
      await attempt(() => axios(respondWith(servers, { status: 404 }))),
    ];
  },
  async sentry() {
    const { CloudflareClient, createTransport } = await import("@sentry/cloudflare");
    const { promise, resolve } = Promise.withResolvers();
    const transport = (options) => createTransport(options, async ({ body }) => resolve(body) ?? {});
    const client = new CloudflareClient({ dsn: "http://key@a/1", integrations: [], stackParser: () => [], transport });
    client.captureException(new RangeError("é"));
    await client.flush(60_000);
    return JSON.parse((await promise).split("\n")[2]).exception;
  },

  async trpc() {
    const [{ initTRPC }, { fetchRequestHandler }] = await Promise.all([
      import("@trpc/server"),
      import("@trpc/server/adapters/fetch"),
    ]);
    const { procedure, router } = initTRPC.create();
    const double = procedure.input(Number).mutation(({ input }) => input * 2);
    return (
      await fetchRequestHandler({ endpoint: "", req: postJson("http://a/double", 2), router: router({ double }) })
    ).json();
  },
  async graphqlYoga() {
    const { createSchema, createYoga } = await import("graphql-yoga");
    const schema = createSchema({
      typeDefs: "type Query { a(b: String): String }",
      resolvers: { Query: { a: (_, { b }) => b } },
    });
    return (await createYoga({ schema }).fetch(postJson("http://a/graphql", { query: '{ a(b: "é") }' }))).json();
  },
  async zod() {
    const { z } = await import("zod");
    const schema = z.object({ url: z.url(), at: z.coerce.date(), face: z.emoji() });
    return [
      schema.parse({ url: "http://한국.kr", at: INSTANT, face: "😀" }),
      z.flattenError(schema.safeParse({ url: "a" }).error),
    ];
  },
  async react() {
    const [{ Suspense, createElement, use }, { renderToReadableStream }] = await Promise.all([
      import("react"),
      import("react-dom/server.edge"),
    ]);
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
  marked: async () => (await import("marked")).marked("# é\n\n| a |\n| - |\n| *b* [c](/한) |"),
  sanitizeHtml: async () =>
    (await import("sanitize-html")).default('<a href="javascript:a" onclick=b>&eacute;<script>c</script>'),
  async uuid() {
    const { v4, v5, v7, version } = await import("uuid");
    return [version(v4()), version(v7()), v5("é", v5.URL)];
  },
  nanoid: async () => /^[\w-]{21}$/.test((await import("nanoid")).nanoid()),

  async dateFns() {
    const [{ addMonths }, { format }] = await Promise.all([import("date-fns/addMonths"), import("date-fns/format")]);
    return format(addMonths(INSTANT, 11), "PPPPpp");
  },
  dateFnsTz: async () => new (await import("@date-fns/tz")).TZDate(INSTANT, "America/New_York").toISOString(),
  async luxon() {
    const { DateTime } = await import("luxon");
    const time = DateTime.fromISO(INSTANT, { zone: "America/New_York" }).minus({ hours: 1 });
    return [time.toISO(), time.toLocaleString(DateTime.DATE_FULL)];
  },
  async dayjs() {
    const [dayjs, utc, timezone] = (
      await Promise.all([import("dayjs"), import("dayjs/plugin/utc.js"), import("dayjs/plugin/timezone.js")])
    ).map((module) => module.default);
    return dayjs.extend(utc).extend(timezone)(INSTANT).tz("Asia/Seoul").format();
  },
  async i18next() {
    const translation = { item_one: "one", item_few: "few", item_many: "many", price: "{{n, currency(EUR)}}" };
    const t = await (await import("i18next")).createInstance().init({ lng: "pl", resources: { pl: { translation } } });
    return [[1, 3, 5].map((count) => t("item", { count })), t("price", { n: 12345.5 })];
  },
};
