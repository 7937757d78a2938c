// Drives all connections of the instance, on one call to the host. Like timers, they run only while a request is in flight.

import tcp from "naru:net/tcp@0.1.0";
import { hostCall } from "../tasks.js";

/** The number of later requests with connections of their own to a server, from which an unused one counts as abandoned. */
const MAX_SUCCESSORS = 3;
/** The number of chunks that each connection may deliver before a request begins. */
const MAX_CATCH_UP = 8;

/** The open connections, each with the number of the latest request at its opening and at its last use. */
const connections = new Map();
/** The numbers of the requests in flight, the oldest first. */
const requests = new Set();
let latestRequest = 0;
let isWaiting = false;

export function register(connection) {
  connections.set(connection, { opened: latestRequest, used: latestRequest });
  schedule();
}

export const unregister = (connection) => connections.delete(connection);

export function markUsed(connection) {
  const entry = connections.get(connection);
  if (entry) entry.used = latestRequest;
}

/** Has all connections polled soon. */
export function schedule() {
  tcp.wake();
  wait();
}

function wait() {
  if (isWaiting || requests.size === 0 || connections.size === 0) return;
  isWaiting = true;
  hostCall(tcp.wait()).then(() => {
    isWaiting = false;
    if (requests.size > 0) pollAll();
  });
}

/** Returns whether anything has arrived. */
function pollAll() {
  let hasReceived = false;
  for (const connection of Array.from(connections.keys())) hasReceived = connection.poll() || hasReceived;
  if (hasReceived) schedule();
  else wait();
  return hasReceived;
}

/** Returns the number of the request, for `leaveRequest`. */
export function enterRequest() {
  requests.add(++latestRequest);
  return latestRequest;
}

export const hasIdleConnections = () => connections.size > 0 && requests.size === 1;

/** Delivers what has arrived since the last request, so that a pool does not hand out a connection that is closed. */
export async function catchUp() {
  for (let round = 0; round < MAX_CATCH_UP && pollAll(); round++) await new Promise((resolve) => setTimeout(resolve));
}

export function leaveRequest(number) {
  requests.delete(number);
  if (connections.size > MAX_SUCCESSORS) closeAbandoned();
  if (requests.size === 0 && isWaiting) tcp.wake();
}

/**
 * Code for Workers connects in each request, and leaves the closing to the platform. Code for Node.js has a pool, whose
 * connections must stay. They differ in that a pool opens no connection while it has an unused one.
 */
function closeAbandoned() {
  const [oldestRequest = Infinity] = requests;
  for (const toServer of Map.groupBy(connections, ([connection]) => connection.server).values()) {
    const openers = [...new Set(toServer.map(([, { opened }]) => opened))];
    const limit = Math.min(openers.at(-MAX_SUCCESSORS) ?? 0, oldestRequest);
    for (const [connection, { used }] of toServer) if (used < limit) connection.abandon();
  }
}
