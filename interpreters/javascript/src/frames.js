// The frames of RFC 6455 that a WebSocket exchanges with the host. They have no masks, and each is a whole message.

import { concat, decodeValidUtf8, encodeUtf8 } from "./bytes.js";

/** The first byte of each kind of frame. */
export const [TEXT, BINARY, CLOSE] = [0x81, 0x82, 0x88];
/** Close codes. */
export const [NO_CODE, CONNECTION_LOST, POLICY_VIOLATION, INTERNAL_ERROR] = [1005, 1006, 1008, 1011];

/** An idle socket holds a buffer of this size for its pending read. */
const IDLE_READ_BYTES = 256;
const CHUNK_BYTES = 64 * 1024;
const EMPTY = new Uint8Array();

export const closeFrame = (code, reason = "") => ({
  kind: CLOSE,
  payload: code === NO_CODE ? EMPTY : concat([Uint8Array.of(code >> 8, code), encodeUtf8(reason)]),
});

export const parseClose = (payload) => ({
  code: payload.length === 0 ? NO_CODE : (payload[0] << 8) | payload[1],
  reason: decodeValidUtf8(payload.subarray(2)),
});

export const isLoss = ({ kind, payload }) => kind === CLOSE && parseClose(payload).code === CONNECTION_LOST;

function header({ kind, payload: { length } }) {
  if (length < 126) return Uint8Array.of(kind, length);
  if (length < 0x10000) return Uint8Array.of(kind, 126, length >> 8, length);
  return Uint8Array.of(kind, 127, 0, 0, 0, 0, length >> 24, length >> 16, length >> 8, length);
}

export const encodeFrames = (frames) => concat(frames.flatMap((frame) => [header(frame), frame.payload]));

export class FrameReader {
  #read;
  #buffered = EMPTY;

  /** `read(count)` resolves to at most that many bytes, and to none at the end. */
  constructor(read) {
    this.#read = read;
  }

  /** The next frame, whose payload has a buffer of its own. The end of the stream counts as a lost connection. */
  async next() {
    const start = await this.#take(2);
    const digits = start?.[1] >= 126 ? await this.#take(start[1] === 126 ? 2 : 8) : start?.subarray(1);
    const payload = digits && (await this.#take(digits.reduce((length, digit) => length * 256 + digit)));
    return payload ? { kind: start[0], payload } : closeFrame(CONNECTION_LOST);
  }

  async #take(count) {
    const bytes = new Uint8Array(count);
    for (let offset = 0; offset < count;) {
      if (this.#buffered.length === 0) {
        this.#buffered = await this.#read(Math.min(Math.max(count - offset, IDLE_READ_BYTES), CHUNK_BYTES));
        if (this.#buffered.length === 0) return undefined;
      }
      const part = this.#buffered.subarray(0, count - offset);
      bytes.set(part, offset);
      offset += part.length;
      // An empty view would keep its buffer alive.
      this.#buffered = part.length < this.#buffered.length ? this.#buffered.subarray(part.length) : EMPTY;
    }
    return bytes;
  }
}
