// `WebSocket` and `WebSocketPair`, as on workerd: https://developers.cloudflare.com/workers/runtime-apis/websockets/.
//
// The application accepts one end of a pair, and returns the other in a response. ../upgrade.js connects that to the host.
// The end that a service binding returns can be accepted, or be returned in turn.

import { defineEventAttribute } from "event-target-shim";
import { decodeValidUtf8, encodeUtf8, isBufferSource, view } from "../bytes.js";
import * as frames from "../frames.js";
import { nextTurn } from "../tasks.js";
import { callForRequest } from "../timers.js";
import { unsupported } from "../unsupported.js";
import { Blob, blobBytes, bodyBlob } from "./blob.js";
import { reportError } from "./console.js";
import { CloseEvent, ErrorEvent, EventTarget, MessageEvent, dispatchOrThrow } from "./events.js";

const STATES = { CONNECTING: 0, OPEN: 1, CLOSING: 2, CLOSED: 3 };
const RESERVED_CODES = [1004, 1005, 1006, 1015];
const MAX_REASON_BYTES = 123;
/** `send` cannot wait, so a socket fails if its unread messages take more memory than this. */
const MAX_QUEUED_BYTES = 16 << 20;
/** An estimate of the memory that a queued message takes besides its payload. */
const FRAME_OVERHEAD_BYTES = 256;
/** Lets the constructor make an end of a pair. */
const PAIRED = Symbol();

/** The bundle changes these for an older compatibility date. */
export const webSocketDefaults = { binaryType: "blob", allowHalfOpen: false };

export const outgoingUnsupported = (api) => unsupported(`an outgoing WebSocket (${api})`);

/** The frames that travel in one direction. It ignores all after a close frame. */
class FrameQueue {
  #frames = [];
  #consume;
  #flushing;
  /** The size of the payloads that wait for the consumer. */
  bytes = 0;
  isClosed = false;
  /** The number of the request whose client sends the frames, if one does. */
  request;

  get hasConsumer() {
    return this.#consume !== undefined;
  }

  get isFull() {
    return this.bytes + this.#frames.length * FRAME_OVERHEAD_BYTES > MAX_QUEUED_BYTES;
  }

  /** `consume` gets lists of frames, one list at a time. It must not reject. */
  start(consume) {
    this.#consume = consume;
    this.#wake();
  }

  /** If there is a consumer, this returns a promise that resolves when it has caught up. */
  push(frame) {
    if (this.isClosed) return undefined;
    this.isClosed = frame.kind === frames.CLOSE;
    this.#frames.push(frame);
    this.bytes += frame.payload.length;
    return this.#wake();
  }

  #wake() {
    if (this.#consume && this.#frames.length > 0) this.#flushing ??= this.#flush();
    return this.#flushing;
  }

  async #flush() {
    while (this.#frames.length > 0) {
      this.bytes = 0;
      await this.#consume(this.#frames.splice(0));
    }
    this.#flushing = undefined;
  }
}

/** The queues of the end in a response: `inbox` has the application's frames, and `outbox` takes the client's. */
export let takeQueues;

export class WebSocket extends EventTarget {
  #inbox;
  #outbox;
  #binaryType = webSocketDefaults.binaryType;
  #isAccepted = false;
  #hasSentClose = false;
  #hasReceivedClose = false;
  #isLost = false;
  #hasFailed = false;

  static {
    takeQueues = (socket) => {
      if (socket.#inbox.hasConsumer) throw new TypeError("the WebSocket of a response must not be accepted, or used twice");
      return { inbox: socket.#inbox, outbox: socket.#outbox };
    };
  }

  constructor(key, inbox, outbox) {
    super();
    if (key !== PAIRED) throw outgoingUnsupported("new WebSocket");
    this.#inbox = inbox;
    this.#outbox = outbox;
  }

  get readyState() {
    if (this.#hasFailed || (this.#hasSentClose && this.#hasReceivedClose)) return STATES.CLOSED;
    return this.#hasSentClose || this.#hasReceivedClose ? STATES.CLOSING : STATES.OPEN;
  }

  get bufferedAmount() {
    return this.#outbox.bytes;
  }

  get binaryType() {
    return this.#binaryType;
  }

  set binaryType(type) {
    if (type === "blob" || type === "arraybuffer") this.#binaryType = type;
  }

  get url() {
    return null;
  }

  get protocol() {
    return "";
  }

  get extensions() {
    return "";
  }

  accept(options) {
    if (this.#isAccepted) return;
    if (this.#inbox.hasConsumer) throw new TypeError("cannot accept the WebSocket of a response");
    this.#isAccepted = true;
    const allowHalfOpen = options?.allowHalfOpen ?? webSocketDefaults.allowHalfOpen;
    this.#inbox.start(async (received) => {
      for (const frame of received) {
        // The promises of the last event settle first, and the instance's other sockets get their turn.
        await nextTurn();
        try {
          callForRequest(this.#inbox.request, () => {
            if (frame.kind === frames.CLOSE) this.#receiveClose(frame, allowHalfOpen);
            else if (!this.#hasFailed) this.#receiveMessage(frame);
          });
        } catch (error) {
          this.#fail(frames.INTERNAL_ERROR, error);
        }
      }
    });
  }

  send(data) {
    this.#requireAccepted("send");
    if (this.#hasSentClose) throw new TypeError("cannot send on a WebSocket after close()");
    if (this.#isLost) return this.#dispatchError(new Error("Network connection lost."));
    if (this.#outbox.isClosed) return;
    if (this.#outbox.isFull) {
      const message = `a WebSocket was closed, because over ${MAX_QUEUED_BYTES >> 20} MiB of messages were waiting to be sent`;
      return this.#fail(frames.POLICY_VIOLATION, new RangeError(message));
    }
    const bytes = data instanceof Blob ? blobBytes(data) : isBufferSource(data) && view(data);
    this.#outbox.push({ kind: bytes ? frames.BINARY : frames.TEXT, payload: bytes ? bytes.slice() : encodeUtf8(`${data}`) });
  }

  close(code, reason) {
    // A listener may pass on the code of its event, which can be a reserved one.
    if (this.#outbox.isClosed || this.#isLost) return;
    this.#requireAccepted("close");
    const number = code === undefined ? frames.NO_CODE : Math.trunc(code);
    if (code === undefined ? reason !== undefined : !(number >= 1000 && number < 5000) || RESERVED_CODES.includes(number))
      throw new DOMException(`${code} is not a valid close code of a WebSocket`, "InvalidAccessError");
    const frame = frames.closeFrame(number, `${reason ?? ""}`);
    if (frame.payload.length > 2 + MAX_REASON_BYTES)
      throw new DOMException(`the close reason of a WebSocket is longer than ${MAX_REASON_BYTES} bytes`, "SyntaxError");
    this.#sendClose(frame);
  }

  #requireAccepted(method) {
    if (!this.#isAccepted) throw new TypeError(`call accept() on a WebSocket before ${method}()`);
  }

  #sendClose(frame) {
    this.#hasSentClose = true;
    this.#outbox.push(frame);
  }

  #receiveMessage({ kind, payload }) {
    let data = payload.buffer;
    if (kind === frames.TEXT) data = decodeValidUtf8(payload);
    else if (this.#binaryType === "blob") data = bodyBlob(payload, "");
    dispatchOrThrow(this, new MessageEvent("message", { data, origin: null }));
  }

  #receiveClose(frame, allowHalfOpen) {
    const { code, reason } = frames.parseClose(frame.payload);
    this.#isLost = code === frames.CONNECTION_LOST;
    // On workerd, a lost connection still looks open to the listeners.
    this.#hasReceivedClose = !this.#isLost;
    if (this.#isLost) this.#outbox.push(frames.closeFrame(frames.NO_CODE));
    else if (!allowHalfOpen) this.#sendClose(frame);
    const text = this.#isLost ? "WebSocket disconnected without sending Close frame." : reason;
    this.dispatchEvent(new CloseEvent("close", { code, reason: text, wasClean: !this.#isLost }));
    this.#hasReceivedClose = true;
  }

  #fail(code, error) {
    reportError(error);
    this.#outbox.push(frames.closeFrame(code));
    this.#dispatchError(error);
  }

  #dispatchError(error) {
    if (this.#hasFailed) return;
    this.#hasFailed = true;
    queueMicrotask(() => this.dispatchEvent(new ErrorEvent("error", { error, message: error?.message })));
  }
}

for (const type of ["open", "message", "close", "error"]) defineEventAttribute(WebSocket.prototype, type);
for (const [name, state] of Object.entries(STATES)) {
  for (const owner of [WebSocket, WebSocket.prototype]) owner[name] = owner[`READY_STATE_${name}`] = state;
}

export class WebSocketPair {
  constructor() {
    const [forth, back] = [new FrameQueue(), new FrameQueue()];
    this[0] = new WebSocket(PAIRED, back, forth);
    this[1] = new WebSocket(PAIRED, forth, back);
  }

  [Symbol.iterator]() {
    return [this[0], this[1]].values();
  }
}
