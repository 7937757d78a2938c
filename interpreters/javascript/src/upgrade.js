// Connects WebSockets to the host: that of a handler's response, and those that service bindings open. After status 101,
// the two bodies carry the frames.

import types from "wasi:http/types@0.3.0";
import { CLOSE, CONNECTION_LOST, FrameReader, POLICY_VIOLATION, closeFrame, encodeFrames, isLoss } from "./frames.js";
import { OutgoingBody, consumeBody, toFields } from "./http.js";
import { hostCall, nextTurn } from "./tasks.js";
import { afterRequest, callingRequest, timerFunctions } from "./timers.js";
import { console } from "./web/console.js";
import { WebSocketPair, takeQueues } from "./web/websocket.js";

/** Marks a handshake from or to the host, in place of `upgrade` and `connection`. */
export const MARKER = "naru-upgrade";
/** The host replies to the client's close frame itself if the application has not by then. */
const HALF_OPEN_MS = 1000;

export function restoreHandshake(headers) {
  if (!headers.has(MARKER)) return;
  headers.delete(MARKER);
  headers.set("upgrade", "websocket");
  headers.set("connection", "Upgrade");
}

/** Returns the host's response for a `Response` with a WebSocket. `request` is the application's view of `incoming`. */
export function upgrade(incoming, request, response, lifetime) {
  const { inbox, outbox } = takeQueues(response.webSocket);
  let fields;
  try {
    if (request.method !== "GET" || incoming.getHeaders().get(MARKER).length === 0)
      throw new TypeError("cannot respond with a WebSocket to a request without the header Upgrade: websocket");
    fields = toFields(response.headers, undefined);
  } catch (error) {
    // The application's listener may have a subscription to end.
    lifetime.extend(outbox.push(closeFrame(CONNECTION_LOST)));
    throw error;
  }
  outbox.request = lifetime.number;
  const body = new OutgoingBody();
  const outgoing = body.toResponse(fields, 101);
  lifetime.extend(new Relay(types.Request, incoming, body, inbox, outbox).run());
  return outgoing;
}

/** A WebSocket that the application opens. As on workerd, it does not keep its request in flight, and ends with that. */
export class OutgoingSocket {
  /** The body of the handshake. */
  body = new OutgoingBody();
  #pair = new WebSocketPair();
  #queues = takeQueues(this.#pair[1]);
  #disconnect = () => void this.#queues.inbox.push(closeFrame(CONNECTION_LOST));
  #cancelCleanup = afterRequest(() => {
    // A listener that got the close event might connect again.
    this.#queues.outbox.isClosed = true;
    this.#disconnect();
  });

  constructor() {
    this.#queues.outbox.request = callingRequest();
  }

  /** Returns the application's `WebSocket` for the host's response with status 101. */
  open(response, signal) {
    signal.addEventListener("abort", this.#disconnect);
    const { inbox, outbox } = this.#queues;
    new Relay(types.Response, response, this.body, inbox, outbox).run().finally(() => {
      signal.removeEventListener("abort", this.#disconnect);
      this.#cancelCleanup();
    });
    return this.#pair[0];
  }

  /** To be called if the handshake has failed, or was refused. */
  discard() {
    this.#cancelCleanup();
    this.body.end();
  }
}

class Relay {
  #stream;
  #reader = new FrameReader((count) => this.#read(count));
  #body;
  #fromApplication;
  #toApplication;
  #isIncoming;
  /** The latest write to the host. */
  #writing;

  /** `message` is the host's request or response, whose body has the peer's frames. */
  constructor(type, message, body, fromApplication, toApplication) {
    const [stream, trailers] = consumeBody(type, message);
    trailers.drop();
    this.#stream = stream;
    this.#isIncoming = type === types.Request;
    this.#body = body;
    this.#fromApplication = fromApplication;
    this.#toApplication = toApplication;
  }

  /** Resolves when a close frame has passed in each direction. */
  async run() {
    const sent = Promise.withResolvers();
    let isLost = false;
    this.#fromApplication.start(async (frames) => {
      // No frame may have the code of a lost connection. The host takes the end of the body for that.
      isLost = isLoss(frames.at(-1));
      // If this fails, the socket is gone, and the reader learns of that.
      await (this.#writing = this.#body.write(encodeFrames(isLost ? frames.slice(0, -1) : frames)));
      if (isLost) this.#body.end();
      if (frames.at(-1).kind === CLOSE) sent.resolve(undefined);
    });
    let close;
    while (!close) close = await this.#receive();
    this.#stream.drop();
    const reply = () => this.#fromApplication.push(close);
    const timer = this.#fromApplication.isClosed ? undefined : timerFunctions.setTimeout(reply, HALF_OPEN_MS);
    await sent.promise;
    timer?.close();
    if (!isLost) this.#body.end();
    // The promises of the close event may still call `waitUntil`.
    await nextTurn();
  }

  /** Passes on one frame of the peer, and returns it if it is the last. */
  async #receive() {
    // A client must not get replies queued faster than the host takes them. A write to a server may wait until that is read.
    if (this.#isIncoming && this.#writing) await this.#writing;
    const frame = await this.#reader.next();
    if (frame.kind === CLOSE || !this.#toApplication.isFull) {
      await this.#toApplication.push(frame);
    } else if (!this.#fromApplication.isClosed) {
      console.error("a WebSocket was closed, because its messages piled up without a call of accept()");
      this.#fromApplication.push(closeFrame(POLICY_VIOLATION));
    }
    return frame.kind === CLOSE ? frame : undefined;
  }

  #read(count) {
    try {
      return hostCall(this.#stream.read(count));
    } catch {
      return []; // The engine throws once the writer has been dropped.
    }
  }
}
