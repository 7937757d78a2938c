// `fetch`, on wasi:http/client.

import client from "wasi:http/client@0.3.0";
import types from "wasi:http/types@0.3.0";
import { percentDecodeString } from "whatwg-url";
import { decodeLatin1, encodeLatin1 } from "../bytes.js";
import { IncomingBody, OutgoingBody, fromFields, networkError, toFields } from "../http.js";
import { currentTask, hostCall } from "../tasks.js";
import { partialModule } from "../unsupported.js";
import { MARKER, OutgoingSocket } from "../upgrade.js";
import { takeBody } from "./body.js";
import { decodeContent } from "./content-encoding.js";
import { Request, fetchSignal } from "./request.js";
import { BODILESS_STATUSES, REDIRECT_STATUSES, Response, fetchedResponse } from "./response.js";
import { URL } from "./url.js";
import { outgoingUnsupported } from "./websocket.js";

/** wasi:http does not pass on the server's own text. */
const { STATUS_CODES } = partialModule("node:http");
const MAX_REDIRECTS = 20;
const STANDARD_METHODS = ["GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"];
const BODY_HEADERS = ["content-encoding", "content-language", "content-length", "content-location", "content-type"];
const CREDENTIAL_HEADERS = ["authorization", "cookie"];
/** The hosts of the application's queues and guarded files, which neither a visitor's URL nor a redirect may reach. */
const INTERNAL_HOST = /\.naru\.internal\.*$/;
/** The binding that replaces each of these hosts, by its first label. */
const BINDINGS = new Map([
  ["assets", "the binding of the assets, such as env.ASSETS.fetch(request)"],
  ["queue", "the binding of the queue, such as env.MAIL.send(body)"],
]);

const isHandshake = (request) => /websocket/i.test(request.headers.get("upgrade"));

export async function fetch(input, init) {
  const request = new Request(input, init);
  const url = new URL(request.url);
  if (url.protocol === "data:") return dataResponse(url);
  if (isHandshake(request)) throw outgoingUnsupported("fetch with the header Upgrade");
  if (INTERNAL_HOST.test(url.hostname)) {
    const binding = BINDINGS.get(url.hostname.split(".")[0]) ?? "a binding in env";
    throw new TypeError(`fetch cannot reach ${url.hostname}: use ${binding}`);
  }
  return follow(request, url, fetchSignal(request, init), init?.encodeResponseBody === "manual");
}

/** https://fetch.spec.whatwg.org/#data-urls */
function dataResponse({ pathname, search }) {
  const [, type, base64, data] = /^([^,]*?)(; *base64)?,(.*)/i.exec(pathname + search) ?? [];
  if (data === undefined) throw new TypeError("a data: URL must have a comma before its data");
  const bytes = percentDecodeString(data);
  const headers = { "content-type": type || "text/plain;charset=US-ASCII" };
  return new Response(base64 ? encodeLatin1(atob(decodeLatin1(bytes))) : bytes, { headers });
}

/** `fetch` for the bindings in `env`, which also reaches the internal hosts, and opens WebSockets. */
export async function fetchInternal(input, init) {
  const request = new Request(input, init);
  return (isHandshake(request) ? openSocket : follow)(request, new URL(request.url), fetchSignal(request));
}

/** As on workerd, a handshake is a GET without a body, whatever `request` has. The bindings follow its redirects. */
async function openSocket({ headers }, url, signal) {
  checkDestination(url, signal);
  adaptHeaders(headers, false);
  headers.set(MARKER, "websocket");
  const fields = toFields(headers, undefined);
  const socket = new OutgoingSocket();
  let webSocket;
  try {
    const incoming = await transmit("GET", url, fields, socket.body, signal);
    const { head, body } = readResponse(incoming, url);
    if (head.status !== 101) return toResponse(head, body, "GET", signal);
    webSocket = socket.open(incoming, signal);
    return fetchedResponse({ ...head, webSocket }, null);
  } finally {
    if (!webSocket) socket.discard();
  }
}

/** Sends `request` to `url`, and follows its redirects. With `encoded`, the response keeps its `content-encoding`. */
async function follow(request, url, signal, encoded = false) {
  const { headers } = request;
  let { method } = request;
  let source = takeBody(request);
  if (!headers.has("accept")) headers.set("accept", "*/*");
  if (request.cache === "no-store" || request.cache === "no-cache") {
    for (const name of ["cache-control", "pragma"]) if (!headers.has(name)) headers.set(name, "no-cache");
  }
  adaptHeaders(headers, encoded);
  for (let redirects = 0; ; redirects++) {
    const { head, body } = readResponse(await send(method, url, headers, source, signal), url);
    const location = REDIRECT_STATUSES.includes(head.status) ? head.headers.get("location") : null;
    if (location === null || request.redirect === "manual") {
      return toResponse({ ...head, encoded, redirected: redirects > 0 }, body, method, signal);
    }
    body.cancel();
    if (request.redirect === "error") throw new TypeError(`${url.origin} has responded with a redirect`);
    if (redirects === MAX_REDIRECTS) throw new TypeError(`${url.origin} has redirected too often`);
    if (head.status === 303 ? method !== "HEAD" : head.status < 303 && method === "POST") {
      [method, source] = ["GET", null];
      for (const name of BODY_HEADERS) headers.delete(name);
    }
    if (source?.read) throw new TypeError(`cannot follow a redirect of ${url.origin}: the body was a stream`);
    const next = URL.parse(location, url);
    if (!next) throw new TypeError(`cannot follow a redirect of ${url.origin}: its location is no URL`);
    if (INTERNAL_HOST.test(next.hostname) && next.origin !== url.origin) {
      throw new TypeError(`cannot follow a redirect of ${url.origin} to ${next.hostname}`);
    }
    if (next.origin !== url.origin) for (const name of CREDENTIAL_HEADERS) headers.delete(name);
    url = next;
  }
}

function adaptHeaders(headers, encoded) {
  headers.delete(MARKER);
  // Cloudflare refuses requests with this header, which each incoming request has.
  headers.delete("cf-connecting-ip");
  // A proxy passes on the header of its client, which may name encodings that are slow or impossible to unpack here.
  if (!encoded && /\b(?:br|zstd)\b/.test(headers.get("accept-encoding"))) headers.set("accept-encoding", "gzip");
}

function checkDestination(url, signal) {
  signal.throwIfAborted();
  if (url.protocol !== "http:" && url.protocol !== "https:") throw new TypeError(`cannot fetch a ${url.protocol} URL`);
  if (url.username || url.password) throw new TypeError("the URL of a request cannot have credentials");
}

function send(method, url, headers, source, signal) {
  checkDestination(url, signal);
  const isEmptyUpload = source === null && method !== "GET" && method !== "HEAD";
  const fields = toFields(headers, isEmptyUpload ? 0 : source?.length);
  const body = new OutgoingBody(source);
  return transmit(method, url, fields, body, signal, () => body.send());
}

/** Resolves to the host's response. A failure of `upload`, which writes the body, fails the call. */
function transmit(method, url, fields, body, signal, upload = undefined) {
  const [outgoing, transmission] = types.Request.new(fields, body.contents, body.trailers, undefined);
  transmission.drop();
  return new Promise((resolve, reject) => {
    upload?.().catch(reject);
    outgoing.setMethod(
      STANDARD_METHODS.includes(method) ? { tag: method.toLowerCase() } : { tag: "other", val: method },
    );
    outgoing.setScheme({ tag: url.protocol === "https:" ? "HTTPS" : "HTTP" });
    try {
      outgoing.setAuthority(url.host);
      outgoing.setPathWithQuery(url.pathname + url.search);
    } catch {
      outgoing[Symbol.dispose]();
      throw new TypeError(`cannot fetch ${url.origin}: the URL is too long, or has a character that HTTP forbids`);
    }
    const call = hostCall(client.send(outgoing));
    const task = currentTask();
    const abort = () => {
      reject(signal.reason);
      if (task === currentTask()) call.cancel?.();
    };
    const fail = (error) => reject(error.payload ? networkError(`cannot fetch ${url.origin}`, error.payload) : error);
    signal.addEventListener("abort", abort);
    call.then(resolve, fail).finally(() => signal.removeEventListener("abort", abort));
  });
}

function readResponse(incoming, url) {
  const fields = incoming.getHeaders();
  const status = incoming.getStatusCode();
  const [address] = url.href.split("#");
  const head = { status, statusText: STATUS_CODES[status], headers: fromFields(fields), url: address, redirected: false };
  return { head, body: new IncomingBody(types.Response, incoming, fields) };
}

function toResponse(head, body, method, signal) {
  if (method === "HEAD" || BODILESS_STATUSES.includes(head.status)) {
    body.cancel();
    return fetchedResponse(head, null);
  }
  // A listener that referred to its signal would keep the connection of an unread body until a garbage collection.
  signal.addEventListener("abort", (event) => body.cancel(event.target.reason));
  return fetchedResponse(head, head.encoded ? body : decodeContent(head.headers, body));
}
