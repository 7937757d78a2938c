// `Response` of https://fetch.spec.whatwg.org.

import { Body, cloneBody, initBody, setSource } from "./body.js";
import { Headers } from "./headers.js";
import { normalizeUrl } from "./url.js";
import { WebSocket } from "./websocket.js";

export const BODILESS_STATUSES = [101, 204, 205, 304];
export const REDIRECT_STATUSES = [301, 302, 303, 307, 308];

/** The result of `fetch`. */
export let fetchedResponse;
/** Whether the body already has the encoding that `content-encoding` names. */
export let isEncoded;

export class Response extends Body {
  #status;
  #statusText;
  #headers;
  #url = "";
  #isRedirected = false;
  #isEncoded = false;
  #webSocket;

  static {
    isEncoded = (response) => response.#isEncoded;
    fetchedResponse = ({ status, statusText = "", headers, url, redirected, encoded = false, webSocket = null }, source) => {
      const response = new Response();
      response.#status = status;
      response.#statusText = statusText;
      response.#headers = headers;
      response.#url = url;
      response.#isRedirected = redirected;
      response.#isEncoded = encoded;
      response.#webSocket = webSocket;
      setSource(response, source);
      return response;
    };
  }

  constructor(body = null, init) {
    super();
    this.#status = Math.trunc(init?.status ?? 200);
    this.#webSocket = init?.webSocket ?? null;
    if (this.#webSocket !== null) {
      if (!(this.#webSocket instanceof WebSocket)) throw new TypeError("the option webSocket must be a WebSocket");
      if (this.#status !== 101) throw new RangeError("a response with a WebSocket must have status 101");
    } else if (!(this.#status >= 200 && this.#status <= 599)) throw new RangeError("a status must be from 200 to 599");
    this.#statusText = String(init?.statusText ?? "");
    this.#headers = new Headers(init?.headers ?? undefined);
    this.#isEncoded = init instanceof Response ? init.#isEncoded : init?.encodeBody === "manual";
    if (body === null) return;
    if (!BODILESS_STATUSES.includes(this.#status)) initBody(this, body);
    else if (body !== "" && (body.byteLength ?? body.size) !== 0)
      throw new TypeError(`a response with status ${this.#status} cannot have a body`);
  }

  static json(value, init) {
    const text = String(JSON.stringify(value));
    const headers = new Headers(init?.headers);
    if (!headers.has("content-type")) headers.set("content-type", "application/json");
    return new Response(text, { status: init?.status, statusText: init?.statusText, headers });
  }

  static redirect(url, status = 302) {
    if (!REDIRECT_STATUSES.includes(status)) throw new RangeError(`${status} is no status of a redirect`);
    return new Response(null, { status, headers: { location: normalizeUrl(String(url)) } });
  }

  static error() {
    return fetchedResponse({ status: 0, headers: new Headers(), url: "", redirected: false }, null);
  }

  get status() {
    return this.#status;
  }

  get statusText() {
    return this.#statusText;
  }

  get ok() {
    return this.#status >= 200 && this.#status <= 299;
  }

  get headers() {
    return this.#headers;
  }

  get url() {
    return this.#url;
  }

  get redirected() {
    return this.#isRedirected;
  }

  get webSocket() {
    return this.#webSocket;
  }

  get type() {
    return this.#status === 0 ? "error" : "default";
  }

  clone() {
    if (this.#webSocket) throw new TypeError("cannot clone a response with a WebSocket");
    const { status, statusText, url, redirected } = this;
    const headers = new Headers(this.#headers);
    const copy = fetchedResponse({ status, statusText, headers, url, redirected, encoded: this.#isEncoded }, null);
    cloneBody(this, copy);
    return copy;
  }
}
