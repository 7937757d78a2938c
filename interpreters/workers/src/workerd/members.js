// Under `naru dev`, workerd is outside the cluster of a project's members, whose names its host cannot resolve. This module
// loads before the application, and passes its calls of those names to the sidecar.

import { env } from "cloudflare:workers";

/** The forms of a Service's name: https://kubernetes.io/docs/concepts/services-networking/dns-pod-service/ */
const SERVICE_HOST = /^([^.]+)(\.default(\.svc(\.cluster\.local\.?)?)?)?$/;

const direct = globalThis.fetch;

/**
 * @param {any} input
 * @param {RequestInit} [init]
 * @returns {Promise<Response>}
 */
globalThis.fetch = function fetch(input, init) {
  const [, name] = SERVICE_HOST.exec(URL.parse(input?.url ?? `${input}`)?.hostname ?? "") ?? [];
  return env.__naruMemberNames.includes(name) ? env.__naruMembers.fetch(input, init) : direct(input, init);
};
