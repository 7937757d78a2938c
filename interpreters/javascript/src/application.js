// Evaluates the application's bundle, and gives it the host's interfaces.

import conditions from "naru:blobstore/conditions@0.1.0";
import listing from "naru:blobstore/listing@0.1.0";
import store from "naru:keyvalue/store@0.1.0";
import rateLimits from "naru:rate-limit/counters@0.1.0";
import sqlite from "naru:sqlite/database@0.1.0";
import blobstore from "wasi:blobstore/blobstore@0.2.0-draft";
import container from "wasi:blobstore/container@0.2.0-draft";
import types from "wasi:blobstore/types@0.2.0-draft";
import environment from "wasi:cli/environment@0.2.12";
import { context } from "./context.js";
import { discardPool } from "./crypto/random.js";
import { readFile } from "./files.js";
import { requireTls } from "./net/connection.js";
import { requireLogin } from "./net/logins.js";
import { connect } from "./net/sockets.js";
import { process } from "./node/process.js";
import { keepTimers, startClock } from "./timers.js";
import { decodeUtf8 } from "./web/encoding.js";
import { fetchInternal } from "./web/fetch.js";
import { defineIntl } from "./web/intl.js";
import { webSocketDefaults } from "./web/websocket.js";

const BUNDLE = "/app/bundle.js";

// The engine gives `null` for an option without a value. Bundles expect `undefined`, as in jco's bindings.
const withAttributes = (item) => {
  const { expiresAt, metadata } = item.attributes;
  return { ...item, attributes: { expiresAt: expiresAt ?? undefined, metadata: metadata ?? undefined } };
};
const keyValue = {
  ...store,
  get(label, key) {
    const entry = store.get(label, key);
    return entry ? withAttributes(entry) : undefined;
  },
  listKeys(label, prefix, cursor, limit) {
    const page = store.listKeys(label, prefix, cursor, limit);
    return { keys: page.keys.map(withAttributes), cursor: page.cursor ?? undefined };
  },
};

let hasStarted = false;

/** Returns the handler that the bundle has passed to `serve`. */
export async function loadApplication() {
  if (!hasStarted) {
    hasStarted = true;
    startClock();
    defineIntl();
    discardPool();
    Object.assign(process.env, Object.fromEntries(environment.getEnvironment()));
  }
  let handler;
  const serve = (value) => void (handler = value);
  globalThis[Symbol.for("naru.host")] = {
    keyValue,
    sqlite,
    blobstore: { blobstore, conditions, container, listing, types },
    rateLimits,
    fetchInternal,
    serve,
    sockets: { connect, requireLogin, requireTls },
    webSocketDefaults,
  };
  // The wrapper allows `await` at the top level. It has no line of its own, so stack traces have the bundle's numbers.
  const source = decodeUtf8(readFile(BUNDLE)).replace(/^#!/, "//");
  // oxlint-disable-next-line no-eval -- Running the application's code is the interpreter's job.
  await (0, eval)(`(async function () { "use strict"; ${source}\n})`)();
  if (typeof handler !== "function") throw new TypeError(`${BUNDLE} has registered no handler`);
  keepTimers();
  context.hasLoaded = true;
  return handler;
}
