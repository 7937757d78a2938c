// The application's static files, which the host serves: https://developers.cloudflare.com/workers/static-assets/binding/

import { follow, withOrigin } from "./fetcher.js";
import { host } from "./host.js";

const ORIGIN = "http://assets.naru.internal";
/** The headers that select a response. Without `Accept-Encoding`, a handler gets a body that it can read. */
const FORWARDED = [
  "accept",
  "if-match",
  "if-modified-since",
  "if-none-match",
  "if-range",
  "if-unmodified-since",
  "range",
  "sec-fetch-mode",
  "upgrade-insecure-requests",
];

export const assets = {
  async fetch(input, init) {
    // The body stays with the caller's request.
    const { url, method, headers, redirect } =
      input instanceof Request ? input : new Request(new URL(input, ORIGIN));
    const settings = {
      method: init?.method ?? method,
      headers: init?.headers ?? headers,
      redirect: init?.redirect ?? redirect,
    };
    return follow(new Request(url, settings), fetchAsset);
  },
};

function fetchAsset({ url, method, headers: given }) {
  const headers = FORWARDED.filter((name) => given.has(name)).map((name) => [name, given.get(name)]);
  return host().fetchInternal(withOrigin(ORIGIN, url), { method, headers, redirect: "manual" });
}

/**
 * Wraps `handle` for a list in `run_worker_first`: it gets the paths that match a pattern, and the requests for which
 * there is no file. A pattern that begins with `!` names paths that it never gets.
 */
export function routeAssets(patterns, handle) {
  const included = patterns.filter((pattern) => !pattern.startsWith("!")).map(toRegExp);
  const excluded = patterns
    .filter((pattern) => pattern.startsWith("!"))
    .map((pattern) => toRegExp(pattern.slice(1)));
  // The host also serves `/a.html` as `/a`, and `/a/index.html` as `/a/`.
  const isIncluded = (path) => {
    const stem = path.replace(/\/$/, "");
    const spellings = [path, `${stem}.html`, `${stem}/index.html`];
    return included.some((expression) => spellings.some((spelling) => expression.test(spelling)));
  };
  return async (request, context) => {
    const path = normalize(new URL(request.url).pathname);
    const matches = (expression) => expression.test(path);
    if (path !== undefined && excluded.some(matches)) return fetchAsset(request);
    const isDownload = ["GET", "HEAD"].includes(request.method) && !request.headers.has("upgrade");
    if (path === undefined || isIncluded(path) || !isDownload) return handle(request, context);
    const response = await fetchAsset(request);
    if (response.status !== 404) return response;
    await response.body?.cancel();
    return handle(request, context);
  };
}

function toRegExp(pattern) {
  return new RegExp(`^${pattern.replace(/[.+?^${}()|[\]\\]/g, "\\$&").replaceAll("*", ".*")}$`, "s");
}

/** The path of the file that is meant, so that `/%61dmin/a` cannot pass a handler that guards `/admin/*`. `undefined` if in doubt. */
function normalize(pathname) {
  try {
    const path = decodeURIComponent(pathname).replace(/\/+/g, "/");
    return /\/\.\.?(\/|$)|\\/.test(path) ? undefined : path;
  } catch {
    return undefined;
  }
}
