// The bindings that have `fetch`: https://developers.cloudflare.com/workers/runtime-apis/bindings/service-bindings/http/

import { host, unsupported } from "./host.js";

const MAX_REDIRECTS = 20;
const REDIRECT_STATUSES = [301, 302, 303, 307, 308];
/** `await`, `JSON.stringify` and loggers read these of any object. */
const INSPECTED_KEYS = ["then", "toJSON", "inspect"];

let callSelf;

/** Sets the function that responds to the requests of a service binding to the application itself. */
export function serveSelf(handle) {
  callSelf = handle;
}

/** The path and the query of `url`, at `origin`. */
export function withOrigin(origin, url) {
  const { pathname, search } = new URL(url);
  // The path of a URL such as `x:.example.com` would become a part of the host.
  if (!pathname.startsWith("/")) throw new TypeError("the fetch of a binding needs an HTTP URL");
  return `${origin}${pathname}${search}`;
}

/** A binding to the application `target` of the same namespace, or to this one if `target` is empty. */
export function createService({ name, target }) {
  const send = (request) => (target ? callApplication(name, target, request) : callSelf(request));
  return withFailingMembers(
    { fetch: async (input, init) => follow(new Request(input, init), send) },
    (member) => unsupported(`env.${name}.${member}: a service binding has only fetch`),
  );
}

/** The request is addressed to the Service. From its headers, the callee's interpreter restores the caller's URL. */
async function callApplication(name, target, request) {
  const address = withOrigin(`http://${target}`, request.url);
  const url = new URL(request.url);
  request.headers.set("naru-service-binding", target);
  request.headers.set("x-forwarded-host", url.host);
  request.headers.set("x-forwarded-proto", url.protocol.slice(0, -1));
  try {
    // The global `fetch` opens no WebSockets.
    return await (request.headers.has("upgrade") ? host().fetchInternal : fetch)(address, request);
  } catch (cause) {
    if (request.signal.aborted) throw cause;
    throw new TypeError(`env.${name}.fetch cannot reach the application ${target}: ${cause.message}`, { cause });
  }
}

/** Adds all other names to `members`, as functions that throw the result of `createError`. */
function withFailingMembers(members, createError) {
  const get = (target, key) => {
    if (typeof key === "symbol" || key in target || INSPECTED_KEYS.includes(key)) return target[key];
    const fail = () => {
      throw createError(key);
    };
    return withFailingMembers(Object.assign(fail, { [Symbol.toPrimitive]: fail }), () => createError(key));
  };
  return new Proxy(members, { get });
}

/** Passes `request` to `send`. As at Cloudflare, the redirects that it follows go there too, whatever their host. */
export async function follow(request, send) {
  for (let count = 0; count <= MAX_REDIRECTS; count++) {
    const response = await send(new Request(request, { redirect: "manual" }));
    const location = REDIRECT_STATUSES.includes(response.status) && response.headers.get("location");
    if (!location || request.redirect === "manual") {
      const fixed = (value) => ({ value, configurable: true });
      const [url] = request.url.split("#");
      return Object.defineProperties(response, { url: fixed(url), redirected: fixed(count > 0) });
    }
    await response.body?.cancel();
    const isGet = request.method === "POST" ? response.status <= 303 : response.status === 303;
    if (request.redirect === "error" || (request.bodyUsed && !isGet))
      throw new TypeError(`a binding cannot follow the redirect of ${request.url}: use the mode "manual"`);
    const headers = [...request.headers].filter(([name]) => !name.startsWith("content-"));
    const method = isGet && request.method !== "HEAD" ? "GET" : request.method;
    request = new Request(new URL(location, request.url), { method, headers, signal: request.signal });
  }
  throw new TypeError(`${request.url} has too many redirects`);
}
