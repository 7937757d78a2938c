// Naru's own Worker in workerd. It stands before the application as the interpreter's host does, and calls its other handlers.

import { env } from "cloudflare:workers";
import config from "../config.json";
import { createService } from "../fetcher.js";
import { createHandler } from "../handler.js";
import {
  BINDING_HEADER,
  FAILED_HEADER,
  FIRST_REQUEST_AGENT,
  R2_ERROR_HEADER,
  REASON_HEADER,
  RELAYED_HEADERS,
  RELAYED_PREFIX,
  RELAY_PATH,
  URL_HEADER,
  toAscii,
  toR2Error,
} from "./text.js";

/** @typedef {{ props: { name: string, target: string } }} BindingContext */

const SERVICE_HEADER = "naru-service-binding";
/** It has the gateway's token, which no application must pass on. */
const CLIENT_HEADER = "spin-gateway-client";

/** Whether the application counts its work of `waitUntil`. */
let isCounting = false;

Object.assign(globalThis, { [Symbol.for("naru.host")]: { fetchInternal: fetch.bind(globalThis) } });

/** Gets the requests of visitors, and the node's probes. */
export default {
  /**
   * @param {Request} request
   * @returns {Promise<Response>}
   */
  async fetch(request) {
    const url = new URL(request.url);
    if (!url.pathname.startsWith("/.naru/")) return serve(request, url).catch((error) => fail(request, error, ""));
    if (url.pathname === "/.naru/ready" && env.PEER) return env.PEER.fetch("http://peer/ready");
    return new Response(null, { status: ["/.naru/ready", "/.naru/alive"].includes(url.pathname) ? 204 : 404 });
  },
};

/** Gets deliveries and the first request from the sidecar, and under `naru dev` the calls of other members. */
export const control = {
  /**
   * @param {Request} request
   * @param {unknown} _
   * @param {object} context
   * @returns {Promise<Response>}
   */
  async fetch(request, _, context) {
    const url = new URL(request.headers.get(URL_HEADER) ?? "");
    const original = new Request(url, request);
    original.headers.delete(URL_HEADER);
    const isRelayed = new URL(request.url).pathname === RELAY_PATH;
    if (!isRelayed && url.pathname === "/drain") return env.PENDING.fetch(url);
    if (!isRelayed && url.pathname !== "/") return deliver(original, context);
    original.headers.set("host", url.host);
    return serve(original, url).catch((error) => fail(original, error, isRelayed ? "" : `${error}`));
  },
};

/** Under `naru dev`, gets the calls of other members, which only the sidecar reaches. */
export const members = {
  /**
   * @param {Request} original
   * @returns {Promise<Response>}
   */
  fetch(original) {
    const request = new Request(`http://sidecar${RELAY_PATH}`, original);
    for (const [name, value] of original.headers)
      if (RELAYED_HEADERS.includes(name)) request.headers.set(RELAYED_PREFIX + name, value);
    request.headers.set(URL_HEADER, original.url);
    return env.SIDECAR.fetch(request, { redirect: "manual" });
  },
};

/** Passes on the requests of a binding to KV, R2 or a queue. Each reads the reason for an error in another place. */
export const store = {
  /**
   * @param {Request} request
   * @param {unknown} _
   * @param {BindingContext} context
   * @returns {Promise<Response>}
   */
  async fetch({ url, method, headers: given, body }, _, { props }) {
    const headers = new Headers([...given].map(([name, value]) => [name, toAscii(value)]));
    headers.set(BINDING_HEADER, encodeURIComponent(props.name));
    headers.set(URL_HEADER, url.replace(/^\w+:\/\/[^/?]*/, ""));
    const response = await env.SIDECAR.fetch("http://sidecar/", { method, headers, body: method === "GET" ? null : body });
    if (response.ok || response.status === 404 || response.headers.has(R2_ERROR_HEADER)) return response;
    const reason = response.headers.get(REASON_HEADER) ?? toAscii((await response.text()).split("\n")[0]);
    const reasons = { "cf-queues-error-cause": reason, [R2_ERROR_HEADER]: toR2Error(reason) };
    return new Response(null, { status: response.status, statusText: reason, headers: reasons });
  },
};

/** A binding to another application. */
export const service = {
  /**
   * @param {Request} request
   * @param {unknown} _
   * @param {BindingContext} context
   * @returns {Promise<Response>}
   */
  fetch: (request, _, { props }) => createService(props).fetch(request, { redirect: "manual" }),
};

/** Logs the application's uncaught exceptions with their stacks. workerd would drop those of alarms and of `waitUntil`. */
export const exceptions = {
  /** @param {{ exceptions: { name: string, message: string, stack?: string }[] }[]} events */
  tail(events) {
    for (const { name, message, stack = "" } of events.flatMap((event) => event.exceptions))
      console.error(`Uncaught ${name}: ${message}\n${stack.replaceAll("file:///bundle/", "")}`.trimEnd());
  },
};

export const noAssets = { fetch: () => new Response(null, { status: 404 }) };

const deliver = createHandler({ fetch: noAssets.fetch, queue, scheduled }, {}, config);

/**
 * @param {Request} incoming
 * @param {URL} url
 * @returns {Promise<Response>}
 */
async function serve(incoming, url) {
  if (!isCounting) isCounting = (await env.PENDING.fetch("http://pending/")).ok;
  const { headers } = incoming;
  // A service binding addresses the Service by its bare name. Gateways replace `x-forwarded-host` and `x-real-ip`.
  const isBinding = !url.host.includes(".") && headers.get(SERVICE_HEADER) === url.host;
  const forwarded = isBinding && /^[^\s/\\?#@]+$/.exec(headers.get("x-forwarded-host") ?? "")?.[0];
  const host = forwarded || headers.get("host") || url.host;
  const scheme = headers.get("x-forwarded-proto") === "https" ? "https" : "http";
  const request = new Request(`${scheme}://${host}${url.pathname}${url.search}`, incoming);
  request.headers.set("host", host);
  request.headers.delete(SERVICE_HEADER);
  request.headers.delete(CLIENT_HEADER);
  // Without HTTPS, only this header shows a browser's navigation, which the assets of a single-page application must get.
  if (headers.has("upgrade-insecure-requests") && !headers.has("sec-fetch-mode")) request.headers.set("sec-fetch-mode", "navigate");
  const client = headers.get("x-real-ip");
  if (client === null) request.headers.delete("cf-connecting-ip");
  else request.headers.set("cf-connecting-ip", client);
  return env.ROUTER.fetch(request, { cf: {} });
}

/**
 * @param {Request} request
 * @param {unknown} error
 * @param {string} text Empty for a visitor, who must not see the error.
 * @returns {Response}
 */
function fail({ method, url, headers, signal }, error, text) {
  if (!signal.aborted) console.error(`${method} ${new URL(url).pathname} has failed: ${error}`);
  const response = new Response(text || "Internal Server Error\n", { status: 500 });
  if (headers.get("user-agent") === FIRST_REQUEST_AGENT) response.headers.set(FAILED_HEADER, "true");
  return response;
}

/**
 * @param {{ queue: string, messages: any[], ackAll: () => void, retryAll: (options: object) => void }} batch
 * @returns {Promise<void>}
 */
async function queue(batch) {
  const [message] = batch.messages;
  const { id, timestamp, attempts, body } = message;
  const result = await env.APPLICATION.queue(batch.queue, [{ id, timestamp, attempts, body }]);
  if (result.explicitAcks.length > 0) message.ack();
  if (result.retryMessages.length > 0) message.retry(result.retryMessages[0]);
  if (result.ackAll) batch.ackAll();
  if (result.retryBatch.retry) batch.retryAll(result.retryBatch);
  checkOutcome(result);
}

/**
 * @param {{ cron: string, scheduledTime: number, noRetry: () => void }} controller
 * @returns {Promise<void>}
 */
async function scheduled({ cron, scheduledTime, noRetry }) {
  const result = await env.APPLICATION.scheduled({ cron, scheduledTime: new Date(scheduledTime) });
  if (result.noRetry) noRetry();
  checkOutcome(result);
}

/** @param {{ outcome: string }} result */
function checkOutcome({ outcome }) {
  if (outcome !== "ok") throw `its outcome is "${outcome}"`;
}
