// Serves the requests of workerd's binding to a queue: src/workerd/api/queue.c++ in its repository.

import { decoder } from "../host.js";
import { URL_HEADER } from "./text.js";

/** workerd requires these figures. Naru has none at hand when it has stored a message. */
const SENT = { metadata: { metrics: { backlogCount: 0, backlogBytes: 0, oldestMessageTimestamp: 0 } } };

/**
 * @param {Request} request
 * @param {import("../queue.js").Queue} queue
 * @returns {Promise<Response>}
 */
export async function serveQueue(request, queue) {
  const path = request.headers.get(URL_HEADER);
  const delay = request.headers.get("x-msg-delay-secs");
  const delaySeconds = delay === null ? undefined : Number(delay);
  if (path === "/message") {
    const { body, contentType } = toMessage(await request.bytes(), request.headers.get("x-msg-fmt"));
    await queue.send(body, { contentType, delaySeconds });
  } else if (path === "/batch") {
    /** @type {{ messages: { body: string, contentType?: string, delaySecs?: number }[] }} */
    const { messages } = await request.json();
    const decoded = messages.map(({ body, contentType, delaySecs }) => ({
      ...toMessage(Buffer.from(body, "base64"), contentType),
      delaySeconds: delaySecs,
    }));
    await queue.sendBatch(decoded, { delaySeconds });
  } else {
    await queue.metrics();
  }
  return Response.json(SENT);
}

/**
 * @param {Uint8Array} bytes
 * @param {string | null | undefined} format Without one, the bytes are in V8's format, which the queue refuses.
 * @returns {{ body: unknown, contentType: string }}
 */
function toMessage(bytes, format) {
  const contentType = format ?? "v8";
  if (contentType === "json") return { body: JSON.parse(decoder.decode(bytes)), contentType };
  return { body: contentType === "text" ? decoder.decode(bytes) : bytes, contentType };
}
