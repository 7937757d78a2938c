// Conversions between strings and bytes. They use the host or built-in functions, because a loop in JavaScript is far slower.

import utf8 from "naru:text/utf8@0.1.0";

const NOT_ASCII = /[^\0-\x7f]/;
const SHORT_BYTES = 128;
/** Below this length, as in most headers, a search for other characters than ASCII is faster than a call of the host. */
const SHORT_TEXT = 48;
/** The characters or bytes that the host converts at a time. It takes 1 MiB, and a character has up to three bytes. */
const PIECE = 1 << 18;

/** One character for each byte. */
export const decodeLatin1 = (bytes) =>
  bytes.length < SHORT_BYTES ? String.fromCharCode.apply(null, bytes) : atob(bytes.toBase64());

export const encodeLatin1 = (text) => Uint8Array.fromBase64(btoa(text));

/** @type {(text: string) => Uint8Array} */
export function encodeUtf8(text) {
  if (text.length < SHORT_TEXT && !NOT_ASCII.test(text)) return encodeLatin1(text);
  if (text.length <= PIECE) return utf8.encode(`${text}`);
  const splitsPair = (/** @type {number} */ end) => Number(text.codePointAt(end - 1)) > 0xffff;
  return concat(pieces(text.length, splitsPair).map(([start, end]) => utf8.encode(text.slice(start, end))));
}

/**
 * Keeps a byte order mark. Returns `undefined` for invalid UTF-8.
 * @type {(bytes: Uint8Array) => string | undefined}
 */
export function decodeValidUtf8(bytes) {
  const short = bytes.length < SHORT_TEXT ? decodeLatin1(bytes) : undefined;
  if (short !== undefined && !NOT_ASCII.test(short)) return short;
  if (bytes.length <= PIECE) return utf8.decode(bytes) ?? undefined;
  const splitsCharacter = (/** @type {number} */ end) => bytes[end] >> 6 === 0b10;
  const texts = pieces(bytes.length, splitsCharacter).map(([start, end]) => decodeValidUtf8(bytes.subarray(start, end)));
  return texts.includes(undefined) ? undefined : texts.join("");
}

/**
 * The starts and ends of pieces for the host. An end moves back by up to three places while `isWithinCharacter`.
 * @type {(length: number, isWithinCharacter: (end: number) => boolean) => number[][]}
 */
function pieces(length, isWithinCharacter) {
  const ranges = [];
  for (let start = 0, end; start < length; start = end) {
    end = Math.min(start + PIECE, length);
    for (let moved = 0; moved < 3 && isWithinCharacter(end); moved++) end--;
    ranges.push([start, end]);
  }
  return ranges;
}

export const isBufferSource = (value) => ArrayBuffer.isView(value) || value instanceof ArrayBuffer;

/** The bytes of an `ArrayBuffer` or of a view, without a copy. */
export function view(source) {
  if (ArrayBuffer.isView(source)) return new Uint8Array(source.buffer, source.byteOffset, source.byteLength);
  if (source instanceof ArrayBuffer) return new Uint8Array(source);
  throw new TypeError("expected an ArrayBuffer or a view of one");
}

/** Always returns a copy. */
export function concat(chunks) {
  const bytes = new Uint8Array(chunks.reduce((length, chunk) => length + chunk.length, 0));
  let offset = 0;
  for (const chunk of chunks) {
    bytes.set(chunk, offset);
    offset += chunk.length;
  }
  return bytes;
}

export const encodeBase64Url = (bytes) => bytes.toBase64({ alphabet: "base64url", omitPadding: true });
export const decodeBase64Url = (text) => Uint8Array.fromBase64(text, { alphabet: "base64url" });
