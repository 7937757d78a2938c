// Calls a binding once for each number from `from` to `to`. The path names the call.

const VALUE = "tea and cake ".repeat(8);
const INSERT = "INSERT INTO notes (text) VALUES (?)";

const each = (call) => async (env, numbers) => {
  for (const number of numbers) await call(env, `key-${number}`, number);
};

async function listAll(list, isComplete) {
  for (let page = await list(); !isComplete(page); ) page = await list(page.cursor);
}

const CALLS = {
  "KV.put": each((env, key) => env.KV.put(key, VALUE)),
  "KV.get": each((env, key) => env.KV.get(key)),
  "KV.list": (env) => listAll((cursor) => env.KV.list({ cursor }), (page) => page.list_complete),
  "DB.run": each((env) => env.DB.prepare(INSERT).bind(VALUE).run()),
  "DB.batch": (env, numbers) => env.DB.batch(numbers.map(() => env.DB.prepare(INSERT).bind(VALUE))),
  "DB.first": each((env, _, id) => env.DB.prepare("SELECT * FROM notes WHERE id = ?").bind(id).first()),
  "BUCKET.put": each((env, key) => env.BUCKET.put(key, VALUE)),
  "BUCKET.get": each(async (env, key) => (await env.BUCKET.get(key)).text()),
  "BUCKET.list": (env) => listAll((cursor) => env.BUCKET.list({ cursor }), (page) => !page.truncated),
  "JOBS.send": each((env, key) => env.JOBS.send(key, { delaySeconds: 3600 })),
  "JOBS.sendBatch": async (env, numbers) => {
    for (let start = 0; start < numbers.length; start += 100) {
      await env.JOBS.sendBatch(numbers.slice(start, start + 100).map((body) => ({ body, delaySeconds: 3600 })));
    }
  },
  "console.log": each((_, key) => console.log(key, VALUE)),
};

export default {
  async fetch(request, env) {
    const { pathname, searchParams } = new URL(request.url);
    const [from, to] = ["from", "to"].map((name) => Number(searchParams.get(name)));
    await CALLS[pathname.slice(1)]?.(env, Array.from({ length: to - from }, (_, index) => from + index));
    return new Response();
  },
  queue() {},
};
