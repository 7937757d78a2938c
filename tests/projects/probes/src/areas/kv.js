// Workers KV. Each probe has its own keys.

import { attempt, each } from "../support.js";

const BYTES = Uint8Array.of(0, 104, 105, 255);
const names = ({ keys }) => keys.map(({ name }) => name);

export const probes = {
  values: ({ env: { KV } }) =>
    each(
      [
        "",
        "\ufeffa",
        "a\0b",
        "😀",
        1.5,
        true,
        null,
        undefined,
        2n,
        Symbol(),
        {},
        [1],
        new Date(0),
        BYTES.buffer,
        BYTES.subarray(1, 3),
        new DataView(BYTES.buffer, 2),
        new Uint16Array([1]),
        new Response("stream").body,
        ReadableStream.from(["text"]),
      ],
      async (value) => [await KV.put("value", value), await KV.get("value"), await KV.get("value", "arrayBuffer")],
    ),

  keys: ({ env: { KV } }) =>
    each(
      [
        "",
        ".",
        "..",
        "a/../b",
        " a%20?#+",
        "a\n",
        "김😀",
        "__proto__",
        ".naru/ready",
        7,
        null,
        undefined,
        "k".repeat(512),
        "k".repeat(2000),
      ],
      (key) => each([() => KV.put(key, "1"), () => KV.get(key), () => KV.delete(key), () => KV.get(key)]),
    ),

  async types({ env: { KV } }) {
    await Promise.all([KV.put("json", '{"a":[1]}'), KV.put("text", "{")]);
    const types = ["text", "json", "arrayBuffer", "blob", undefined, {}, { type: "json", cacheTtl: 60, unknown: 1 }];
    return [
      await each(["json", "text"], (key) => each(types, (type) => KV.get(key, type))),
      await each(["text", "json", "arrayBuffer", "stream"], (type) => KV.getWithMetadata("absent", type)),
      await new Response(await KV.get("json", "stream")).text(),
    ];
  },

  metadata: ({ env: { KV } }) =>
    each(
      [{ by: "김\ud83d", at: new Date(0) }, "", 0, false, null, undefined, [1], 1n, "m".repeat(1022), "m".repeat(1023)],
      async (metadata) => {
        await KV.put("metadata", "1", { metadata, unknown: 1 });
        return [await KV.getWithMetadata("metadata", "json"), await KV.list({ prefix: "metadata" })];
      },
    ),

  async bulk({ env: { KV } }) {
    await Promise.all([KV.put("bulk-a", "[1]", { metadata: 1 }), KV.put("bulk-b", "2")]);
    const keys = ["bulk-b", "absent", "bulk-a", "bulk-b"];
    return each([undefined, "json", { type: "text" }], async (type) => [
      await KV.get(keys, type),
      await KV.getWithMetadata(keys, type),
    ]);
  },

  expiry({ env: { KV } }) {
    const now = Date.now() / 1000;
    const lifetimes = [3600, "3600", 3600.5, 0, -1, NaN, undefined].map((expirationTtl) => ({ expirationTtl }));
    return each(
      [...lifetimes, { expiration: now + 7200 }, { expiration: 1 }, { expiration: 1, expirationTtl: 3600 }, null, "a"],
      async (options) => {
        await KV.put("expiry", "", options);
        return Math.round(((await KV.list({ prefix: "expiry" })).keys[0].expiration - now) / 3600);
      },
    );
  },

  async list({ env: { KV } }) {
    await each(["b", "B", "a/1", "%", "😀", "\uff5e", "é"], (key) => KV.put(`list/${key}`, ""));
    const first = await KV.list({ prefix: "list/", limit: 3 });
    const limits = [0, -1, 2.5, "2", null, NaN, 1000, 1001].map((limit) => ({ limit }));
    return [
      { ...first, cursor: typeof first.cursor },
      await KV.list({ prefix: "list/", cursor: first.cursor }),
      await each(
        [...limits, { cursor: "" }, { cursor: null, unknown: 1 }, { prefix: "list/%" }, { prefix: "list/é" }, { prefix: "list/\ud83d" }],
        async (options) => names(await KV.list({ prefix: "list/", ...options })),
      ),
    ];
  },

  loneSurrogates: ({ env: { KV, BUCKET } }) =>
    each([
      () => KV.put("\ud83d", "\ud83d").then(() => KV.get("\ud83d")),
      () => BUCKET.put("\ud83d", "\ud83d").then(({ key, size }) => [key, size]),
    ]),

  largeValue: ({ env: { KV } }) => KV.put("large", new Uint8Array(2 << 20)),

  blob: ({ env: { KV } }) => attempt(() => KV.put("blob", new Blob(["a"]))),

  limits: ({ env: { KV } }) =>
    each([
      () => KV.put("limits", "a", { expirationTtl: 59 }),
      () => KV.get("absent", { cacheTtl: 1 }),
      async () => (await KV.get(Array(101).fill("absent"))).size,
    ]),
};
