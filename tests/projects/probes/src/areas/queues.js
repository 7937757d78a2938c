// Queues. The consumer notes each delivery in KV.

import { describe, each, sleep } from "../support.js";

export async function queue(batch, { KV }) {
  for (const message of batch.messages) {
    const { id, body, attempts, timestamp } = message;
    if (body?.retries >= attempts) {
      message.retry({ delaySeconds: 0, unknown: 1 });
    } else {
      await KV.put(`delivered/${id}`, JSON.stringify(describe([body, attempts, batch.queue, timestamp > 0])));
    }
    message.ack();
  }
}

/** Waits for `count` deliveries, which may come in any order. */
async function deliveries(KV, count) {
  let keys;
  while ((keys = (await KV.list({ prefix: "delivered/" })).keys).length < count) await sleep(50);
  const notes = await each(keys, ({ name }) => KV.get(name).finally(() => KV.delete(name)));
  return notes.sort();
}

export const probes = {
  async send({ env: { QUEUE, KV } }) {
    const messages = [
      [{ at: new Date(0), u: undefined, text: "\ud83d" }],
      [null],
      ["1", { delaySeconds: 0, unknown: 1 }],
      ["\ufeff김", { contentType: "text" }],
      ["2", { contentType: "TEXT" }],
      [Uint8Array.of(1, 255).subarray(1), { contentType: "bytes" }],
    ];
    for (const message of messages) await QUEUE.send(...message);
    return deliveries(KV, messages.length);
  },

  invalid: ({ env: { QUEUE } }) =>
    each(
      [
        {},
        { body: 1n },
        { body: "a".repeat(140_000) },
        ...["text", "bytes", "xml"].map((contentType) => ({ body: 1, contentType })),
        ...[-1, 1e8].map((delaySeconds) => ({ body: 1, delaySeconds })),
      ],
      (message) =>
        each([() => QUEUE.send(message.body, message), () => QUEUE.sendBatch([{ body: "never sent" }, message])]),
    ),

  async sendBatch({ env: { QUEUE, KV } }) {
    await QUEUE.sendBatch(
      new Set([
        { body: { retries: 1 }, delaySeconds: 0 },
        { body: "a", contentType: "text", unknown: 1 },
      ]),
      { delaySeconds: 1 },
    );
    return [await deliveries(KV, 2), await each([[], null, [null], 1], (messages) => QUEUE.sendBatch(messages))];
  },

  v8: async ({ env: { QUEUE } }) => void (await QUEUE.send(new Map(), { contentType: "v8", delaySeconds: 3600 })),

  metrics: async ({ env: { QUEUE } }) => typeof (await QUEUE.metrics()),
};
