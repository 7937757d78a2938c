// The entry of the sidecar's bundle. It runs in the interpreter, beside workerd, and gives that its configuration, Naru's
// stores, and the deliveries of queues and schedules. Only its own pod reaches it.

import { buildTime } from "naru:build";
import config from "../config.json";
import { createEnv } from "../env.js";
import { host } from "../host.js";
import { BUCKET, clusterKey, countMembers, serveBucket } from "./bucket.js";
import { configure } from "./config.js";
import { serveD1 } from "./d1-protocol.js";
import { serveKv } from "./kv-protocol.js";
import { serveQueue } from "./queue-protocol.js";
import { serveR2 } from "./r2-protocol.js";
import {
  BINDING_HEADER,
  FAILED_HEADER,
  FIRST_REQUEST_AGENT,
  REASON_HEADER,
  RELAYED_HEADERS,
  RELAYED_PREFIX,
  RELAY_PATH,
  URL_HEADER,
  messageOf,
  toAscii,
} from "./text.js";

/** The prefix of the variables that `naru_application::workerd` gives the sidecar. The application does not get them. */
const OWN_PREFIX = "NARU_WORKERD_";
/** The most that workerd accepts for an isolate. */
const MAX_MEMORY_MB = 3584;
/** The part of the container's memory that the application's isolate may have. V8 exceeds that for a moment. */
const MEMORY_SHARE = 0.6;
/** The time for which the first request waits for workerd to listen, before the node is told to send it again. */
const START_WAIT_MS = 5000;
const START_POLL_MS = 20;

/** @type {Record<string, string>} */
const variables = process.env;
/** @param {string} name */
const setting = (name) => variables[OWN_PREFIX + name];
/** Only under `naru dev`, where workerd is not in the sidecar's pod. */
const token = setting("TOKEN");
/** Only under `naru dev`, for a member of a project. The sidecar then has the member's Service. */
const members = setting("MEMBERS") ? setting("MEMBERS").split(",") : [];
const others = Object.entries(variables).filter(([name]) => !name.startsWith(OWN_PREFIX));
const env = createEnv({ ...config, buildTime }, Object.fromEntries(others));

/** @type {Record<string, (binding: import("./types.js").Binding) => (request: Request) => Promise<Response>>} */
const PROTOCOLS = {
  d1: ({ target }) => (request) => serveD1(request, target),
  kv: ({ name }) => (request) => serveKv(request, env[name]),
  queue: ({ name }) => (request) => serveQueue(request, env[name]),
  r2: ({ name }) => (request) => serveR2(request, env[name]),
};
/** @type {import("./types.js").Binding[]} */
const bindings = config.bindings;
const stores = new Map(bindings.map((binding) => [encodeURIComponent(binding.name), PROTOCOLS[binding.kind]?.(binding)]));

host().serve(serve);

/**
 * @param {Request} request
 * @returns {Promise<Response>}
 */
async function serve(request) {
  const [, address, path] = /^\w+:\/\/([^/]*)(.*)/s.exec(request.url) ?? [];
  // The host refuses these paths to clients.
  if (path.startsWith("/.naru/")) return forward(request, await request.arrayBuffer());
  // A signature for S3 has the token, too, as the name of its key.
  if (token && !request.headers.get("authorization")?.includes(token)) {
    // workerd starts only after the first request.
    const isCall = members.length > 0 && request.headers.get("user-agent") !== FIRST_REQUEST_AGENT;
    return isCall ? relayFromMember(request) : new Response(null, { status: 403 });
  }
  if (path === RELAY_PATH && members.length > 0) return relayToMember(request);
  const store = stores.get(request.headers.get(BINDING_HEADER) ?? "");
  if (store) return store(request).catch(refuse);
  if (path.startsWith(`/${BUCKET}`)) return serveBucket(request);
  if (path === "/drain") return forward(request);
  if (path === "/members") return countMembers().then((count) => Response.json(count), refuse);
  if (path === "/config") return new Response(configure(config, env, await request.json(), await network(address)));
  return request.headers.get("user-agent") === FIRST_REQUEST_AGENT ? checkVersion(request) : new Response(null, { status: 404 });
}

/**
 * @param {unknown} error
 * @returns {Response}
 */
function refuse(error) {
  return new Response(null, { status: 400, headers: { [REASON_HEADER]: toAscii(messageOf(error)) } });
}

/**
 * @param {string} sidecar
 * @returns {Promise<import("./config.js").Network>}
 */
async function network(sidecar) {
  const { classes, workflows } = config.workerd;
  const hasObjects = classes.length + workflows.length > 0;
  const bucket = `s3://${BUCKET}/cluster`;
  return {
    sidecar,
    token: token ?? "none",
    http: setting("HTTP"),
    control: setting("CONTROL"),
    members,
    allowsLocalhost: setting("LOCALHOST") === "true",
    memoryMb: Math.min(Math.floor(Number(setting("MEMORY") ?? 0) * MEMORY_SHARE), MAX_MEMORY_MB),
    cluster: hasObjects ? { address: peerAddress(), key: await clusterKey(), bucket } : undefined,
  };
}

/** @returns {string} */
function peerAddress() {
  const address = setting("ADDRESS");
  return `${address.includes(":") ? `[${address}]` : address}:${setting("PEER_PORT")}`;
}

/**
 * Passes a request of the node to workerd.
 * @param {Request} request
 * @param {ArrayBuffer} [body]
 * @returns {Promise<Response>}
 */
function forward({ url, method, headers: given }, body = undefined) {
  const headers = new Headers(given);
  headers.set(URL_HEADER, url);
  return fetch(`http://${setting("CONTROL")}/`, { method, headers, body, redirect: "manual" });
}

/**
 * @param {Request} original
 * @returns {Promise<Response>}
 */
async function relayFromMember(original) {
  if (!(await hasStarted())) return new Response(null, { status: 503 });
  const request = new Request(`http://${setting("CONTROL")}${RELAY_PATH}`, original);
  request.headers.set(URL_HEADER, original.url);
  return host().fetchInternal(request, { redirect: "manual" });
}

/**
 * @param {Request} original
 * @returns {Promise<Response>}
 */
function relayToMember(original) {
  const request = new Request(original.headers.get(URL_HEADER) ?? "", original);
  for (const name of ["host", URL_HEADER]) request.headers.delete(name);
  for (const name of RELAYED_HEADERS) {
    const value = original.headers.get(RELAYED_PREFIX + name);
    request.headers.delete(RELAYED_PREFIX + name);
    if (value === null) request.headers.delete(name);
    else request.headers.set(name, value);
  }
  return host().fetchInternal(request, { redirect: "manual" });
}

/**
 * Throws if the application's handler does. Status 503 means that workerd has not started yet.
 * @param {Request} request
 * @returns {Promise<Response>}
 */
async function checkVersion(request) {
  if (!(await hasStarted())) return new Response(null, { status: 503 });
  const response = await forward(request).catch(() => undefined);
  if (response?.status === 500 && response.headers.has(FAILED_HEADER)) throw await response.text();
  await response?.body?.cancel();
  return new Response(null, { status: response ? 204 : 503 });
}

/**
 * Waits for workerd to listen.
 * @returns {Promise<boolean>}
 */
async function hasStarted() {
  for (const end = Date.now() + START_WAIT_MS; !(await isListening()); ) {
    if (Date.now() > end) return false;
    await new Promise((resolve) => setTimeout(resolve, START_POLL_MS));
  }
  return true;
}

/**
 * Unlike a request that fails, a connection leaves no line in the log.
 * @returns {Promise<boolean>}
 */
function isListening() {
  const socket = host().sockets.connect(setting("CONTROL"));
  return socket.opened.then(() => socket.close()).then(() => true, () => false);
}
