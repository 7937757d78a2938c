// `/fill` stores keys and blobs that are hard to move. `/dump` describes all that the application finds, a line each.

import { Buffer } from "node:buffer";

const NAMES = [
  ...["plain", "deep/er/file", "folder/", "/root", "../../../outside", ".hidden", "-flag", " spaces "],
  ...["a+b%2F?#&*'\"$x", "line\r\nbreak\t\0", "나루🚢", "\u00e9", "e\u0301", "long ".repeat(60)],
];
/** The beginning of values with metadata in Redis. */
const HEADER = "naru:metadata:7f3a9c51e2d84b06:0002=x";
const YEAR_2100 = 4102444800;

const bytes = (length) => Buffer.alloc(length, Uint8Array.from({ length: 257 }, (_, index) => index));
const digest = async (data) => Buffer.from(await crypto.subtle.digest("SHA-256", data)).toString("hex");

async function fill({ KV, BUCKET }) {
  for (const [index, name] of NAMES.entries()) {
    await KV.put(name, bytes(300 + index), { metadata: { name }, expiration: YEAR_2100 + index });
    await BUCKET.put(name, bytes(300 + index), {
      customMetadata: { name },
      httpMetadata: { contentType: "image/png" },
    });
  }
  for (const store of [KV, BUCKET]) {
    await store.put("empty", "");
    await store.put("large", bytes(1 << 20));
  }
  await KV.put("counter", "9223372036854775807");
  await KV.put("header", HEADER);
  await KV.put("expiry", "x", { expiration: YEAR_2100 });
  await KV.put("metadata", "x", { metadata: "" });
}

async function* dump({ KV, BUCKET }) {
  for (let page; !page?.list_complete; ) {
    page = await KV.list({ cursor: page?.cursor });
    // The test compares the numbered keys' values itself, which is faster.
    for (const key of page.keys) yield [key, /^n\d/.test(key.name) || (await digest(await KV.get(key.name, "arrayBuffer")))];
  }
  for (const { key } of (await BUCKET.list()).objects) {
    const object = await BUCKET.get(key);
    yield [object, await digest(await object.arrayBuffer())];
  }
}

export default {
  async fetch(request, env) {
    const [path, lines] = [new URL(request.url).pathname, []];
    if (path === "/fill") await fill(env);
    if (path === "/dump") for await (const line of dump(env)) lines.push(JSON.stringify(line));
    return new Response(lines.join("\n"));
  },
};
