// Sends and receives messages with the methods of Cloudflare's Queues:
// https://developers.cloudflare.com/queues/configuration/javascript-apis/

import { bytesOf, checkOptions, decoder, host, unsupported } from "./host.js";

const MEDIA_TYPES = new Map([
  ["json", "application/json"],
  ["text", "text/plain;charset=UTF-8"],
  ["bytes", "application/octet-stream"],
]);

export class Queue {
  #name;
  #delaySeconds;

  constructor(name, delaySeconds) {
    this.#name = name;
    this.#delaySeconds = delaySeconds;
  }

  async send(body, options) {
    checkOptions("Queue send", options, ["contentType", "delaySeconds"]);
    await this.#post(this.#request({ ...options, body }));
  }

  /** Sends one message after the other. If one fails, those before it have been sent. */
  async sendBatch(messages, options) {
    checkOptions("Queue sendBatch", options, ["delaySeconds"]);
    const requests = Array.from(messages, (message) => {
      checkOptions("a message of Queue sendBatch", message, ["body", "contentType", "delaySeconds"]);
      return this.#request({ ...message, delaySeconds: message.delaySeconds ?? options?.delaySeconds });
    });
    for (const request of requests) await this.#post(request);
  }

  #request({ body, contentType = "json", delaySeconds }) {
    if (!MEDIA_TYPES.has(contentType)) throw unsupported(`the contentType "${contentType}" of Queue send`);
    const encoded = encode(body, contentType);
    if (encoded === undefined) throw new TypeError(`Queue send: the body cannot be sent as ${contentType}`);
    const delay = Math.ceil(delaySeconds ?? this.#delaySeconds ?? 0);
    const headers = {
      "content-type": MEDIA_TYPES.get(contentType),
      ...(delay !== 0 && { "naru-delay": String(delay) }),
    };
    return { method: "POST", headers, body: encoded };
  }

  async #post(request) {
    const response = await host().fetchInternal(`http://queue.naru.internal/${this.#name}`, request);
    const text = await response.text();
    if (!response.ok) throw new Error(`Queue send: status ${response.status}: ${text.trim()}`);
  }
}

function encode(body, contentType) {
  if (contentType === "json") return JSON.stringify(body);
  if (contentType === "bytes") return bytesOf(body);
  return typeof body === "string" ? body : undefined;
}

/** The body of a delivery. One without a type, as from `naru queue send`, is JSON if it can be, and else text. */
async function decode(request) {
  const type = request.headers.get("content-type")?.split(";")[0].trim();
  const buffer = await request.arrayBuffer();
  if (type === MEDIA_TYPES.get("bytes")) return buffer;
  const text = decoder.decode(buffer);
  if (type && type !== MEDIA_TYPES.get("json")) return text;
  try {
    return JSON.parse(text);
  } catch (error) {
    if (type) throw error;
    return text;
  }
}

/**
 * Calls `handle` with a batch of the one message that `request` delivers, and returns the response for the cluster.
 * The first call on the message decides, or else the first on the batch, or else whether `handle` throws.
 */
export async function consume(request, { name, retryDelay }, handle) {
  const decisions = {};
  const ack = (level) => () => void (decisions[level] ??= { isDone: true });
  const retry = (level) => (options) => {
    checkOptions("retry", options, ["delaySeconds"]);
    decisions[level] ??= { isDone: false, delaySeconds: options?.delaySeconds };
  };
  const message = {
    id: request.headers.get("ce-id"),
    timestamp: new Date(request.headers.get("ce-time")),
    attempts: Number(request.headers.get("naru-attempt")),
    body: await decode(request),
    ack: ack("message"),
    retry: retry("message"),
  };
  let hasReturned = true;
  try {
    await handle({ queue: name, messages: [message], ackAll: ack("batch"), retryAll: retry("batch") });
  } catch (error) {
    console.error(`the handler of the queue ${name} has failed:`, error);
    hasReturned = false;
  }
  const { isDone, delaySeconds } = decisions.message ?? decisions.batch ?? { isDone: hasReturned };
  if (isDone) return new Response(null, { status: 204 });
  const delay = delaySeconds ?? retryDelay;
  const headers = delay == null ? {} : { "retry-after": String(Math.ceil(delay)) };
  return new Response(null, { status: hasReturned ? 503 : 500, headers });
}
