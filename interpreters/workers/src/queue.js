// Sends and receives messages with the methods of Cloudflare's Queues:
// https://developers.cloudflare.com/queues/configuration/javascript-apis/

import { bytesOf, decoder, encoder, host, optionsOf, unsupported } from "./host.js";

/** The host's limits. They are checked here, so that an invalid message stops its batch before any is sent. */
const MAX_BODY_BYTES = 128 << 10;
const MAX_DELAY_SECONDS = 14 * 24 * 3600;
/** The messages of a batch that share a flush of the store. */
const CONCURRENT_SENDS = 16;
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
    await this.#post("Queue send", this.#request({ ...optionsOf("Queue send", options), body }));
  }

  /** Sends several messages at a time. If one fails, the error says how many have been sent. */
  async sendBatch(messages, options) {
    const { delaySeconds } = optionsOf("Queue sendBatch", options);
    const requests = [...messages].map((message) =>
      this.#request({ ...message, delaySeconds: message.delaySeconds ?? delaySeconds }),
    );
    if (requests.length === 0) throw new TypeError("Queue sendBatch: there must be at least one message");
    for (let start = 0; start < requests.length; start += CONCURRENT_SENDS) {
      const group = requests.slice(start, start + CONCURRENT_SENDS);
      const outcomes = await Promise.allSettled(group.map((request) => this.#post("Queue sendBatch", request)));
      const failures = outcomes.flatMap((outcome) => (outcome.status === "rejected" ? [outcome.reason] : []));
      if (failures.length === 0) continue;
      const sent = `has sent ${start + group.length - failures.length} of ${requests.length} messages`;
      throw new Error(`Queue sendBatch ${sent}: ${failures[0].message.replace("Queue sendBatch: ", "")}`);
    }
  }

  async metrics() {
    throw unsupported("metrics of a Queue: use `naru queue ls`");
  }

  #request({ body, contentType = "json", delaySeconds }) {
    contentType = `${contentType}`.toLowerCase();
    if (!MEDIA_TYPES.has(contentType)) throw unsupported(`the contentType "${contentType}" of Queue send`);
    const encoded = encode(body, contentType);
    if (encoded === undefined) throw new TypeError(`Queue send: the body cannot be sent as ${contentType}`);
    if (encoded.length > MAX_BODY_BYTES) throw new Error("Queue send: the body has more than 128 KiB");
    const delay = Math.trunc(delaySeconds ?? this.#delaySeconds) || 0;
    if (delay < 0 || delay > MAX_DELAY_SECONDS)
      throw new Error(`Queue send: delaySeconds must be from 0 to ${MAX_DELAY_SECONDS}`);
    const headers = {
      "content-type": MEDIA_TYPES.get(contentType),
      ...(delay !== 0 && { "naru-delay": String(delay) }),
    };
    return { method: "POST", headers, body: encoded };
  }

  async #post(operation, request) {
    const response = await host().fetchInternal(`http://queue.naru.internal/${this.#name}`, request);
    // The status alone tells whether the message is stored.
    const text = await response.text().catch(String);
    if (!response.ok) throw new Error(`${operation}: status ${response.status}: ${text.trim()}`);
  }
}

/** The bytes of a message, or `undefined` if `body` is not of that type. */
function encode(body, contentType) {
  if (contentType === "bytes") return bytesOf(body)?.slice();
  const text = contentType === "json" ? JSON.stringify(body) : body;
  return typeof text === "string" ? encoder.encode(text) : undefined;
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
