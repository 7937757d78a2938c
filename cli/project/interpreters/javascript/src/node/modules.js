// The `node:` modules. They are in the snapshot, and a bundle only has stubs that look them up (see build.mjs).

import { process } from "./process.js"; // First, because it defines globals.
import { format, formatWithOptions, inspect, stripVTControlCharacters } from "node-inspect-extracted";
import path from "path-browserify";
import stream from "readable-stream/lib/ours/browser.js";
import { StringDecoder } from "string_decoder";
import EventEmitter from "unenv/node/events";
import querystring from "unenv/node/querystring";
import url from "unenv/node/url";
import { inherits } from "unenv/node/util";
import * as webStreams from "web-streams-polyfill";
import { timerFunctions } from "../timers.js";
import { partialModule } from "../unsupported.js";
import * as transforms from "../web/transforms.js";
import { assert, strict } from "./assert.js";
import { AsyncLocalStorage } from "./async-hooks.js";
import * as buffer from "./buffer.js";
import { promisify, withCallback } from "./callback.js";
import * as crypto from "./crypto.js";
import { net } from "./net.js";
import { tls } from "./tls.js";
import { zlib } from "./zlib.js";

const hasTag = (pattern) => (value) => pattern.test(Object.prototype.toString.call(value));

const types = partialModule("node:util/types", {
  ...Object.fromEntries(
    ["ArrayBuffer", "Date", "Map", "Promise", "RegExp", "Set", "Uint8Array", "CryptoKey"].map((name) => [
      `is${name}`,
      hasTag(new RegExp(` ${name}]`)),
    ]),
  ),
  isAnyArrayBuffer: hasTag(/ArrayBuffer]/),
  isArrayBufferView: ArrayBuffer.isView,
  isNativeError: hasTag(/ Error]/),
  isTypedArray: (value) => ArrayBuffer.isView(value) && !(value instanceof DataView),
});

const util = {
  ...{ format, formatWithOptions, inherits, inspect, promisify, stripVTControlCharacters, types },
  ...{ TextDecoder, TextEncoder },
  callbackify: withCallback,
  debuglog: () => () => {},
  deprecate: (deprecated) => deprecated,
};

function sleep(delay, value, { signal = undefined } = {}) {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted();
    signal?.addEventListener("abort", () => reject(signal.reason));
    setTimeout(resolve, delay, value);
  });
}

timerFunctions.setTimeout[promisify.custom] = sleep;

const WHOLE = {
  assert,
  "assert/strict": strict,
  console,
  events: EventEmitter,
  process,
  querystring,
  stream,
  "stream/promises": stream.promises,
  "util/types": types,
};

const PARTIAL = {
  async_hooks: { AsyncLocalStorage },
  buffer: { ...buffer, Blob, File, atob, btoa },
  crypto,
  net,
  path,
  "path/posix": path,
  perf_hooks: { performance },
  "stream/web": { ...webStreams, ...transforms },
  string_decoder: { StringDecoder },
  timers: timerFunctions,
  "timers/promises": { setTimeout: sleep, setImmediate: (value) => sleep(0, value) },
  tls,
  tty: { isatty: () => false },
  url: { ...url, URL, URLSearchParams },
  util,
  zlib,
};

globalThis.Buffer = buffer.Buffer;
globalThis[Symbol.for("naru.node")] = (name) => (WHOLE[name] ??= partialModule(`node:${name}`, PARTIAL[name]));
