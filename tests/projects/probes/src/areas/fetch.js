// `fetch`, against servers/http.mjs.

import { attempt, each, respondWith, streamOf } from "../support.js";

const json = async (response) => (await response).json();
const text = async (response) => (await response).text();

/** The request as the server has seen it. */
async function seen(url, init, names = ["content-length", "content-type", "transfer-encoding"]) {
  const { method, url: path, headers, body } = await json(fetch(url, init));
  return [method, path, body, ...names.map((name) => headers[name])];
}

export const probes = {
  methods: ({ servers }) =>
    each(["get", "post", "PUT", "patch", "DELETE", "OPTIONS", "PROPFIND", "a b", "", "\ud83d"], (method) =>
      seen(`${servers.http}/echo`, { method }),
    ),
  paths: ({ servers }) =>
    each(["/a b/é?c d=한#e", "/a/../b", "/%zz?%", "/|[]{}?|^[]{}`\\\"<>'", "//a", "?a=1&&"], (path) =>
      seen(`${servers.http}/echo${path}`, {}, []),
    ),
  invalidUrls: () =>
    each(["/relative", "", undefined, "ftp://a/", "file:///etc/passwd", "http://a:99999/", "http://\ud83d/"], (url) =>
      fetch(url),
    ),
  oversized: ({ servers }) =>
    each([[`/${"a".repeat(70_000)}`], ["", { headers: { a: "a".repeat(1e6) } }]], ([path, init]) =>
      fetch(`${servers.http}/echo${path}`, init).then(
        ({ ok }) => ok,
        () => false,
      ),
    ),
  dataUrls: () =>
    each(["data:,a%20b", "data:text/html;base64,w6k=", "data:"], async (url) => {
      const response = await fetch(url);
      return [response.headers.get("content-type"), await response.text()];
    }),
  bodies: ({ servers }) =>
    each(
      [
        "é",
        "",
        Uint8Array.of(0, 97, 98).subarray(1),
        new Blob(["a"], { type: "a/b" }),
        new URLSearchParams("a=b c"),
        streamOf("a", "", "b"),
        new Response("abc").body,
        new Blob(["abc"]).stream(),
        streamOf("ab").pipeThrough(new FixedLengthStream(2)),
        { a: 1 },
      ],
      (body) => seen(`${servers.http}/echo`, { method: "POST", body }),
    ),
  staleLength: ({ servers }) =>
    each(["abc", streamOf("abc")], (body) =>
      seen(`${servers.http}/echo`, { method: "PUT", body, headers: { "content-length": "1" } }),
    ),
  relayedBody: async ({ servers }) =>
    seen(`${servers.http}/echo`, { method: "PUT", body: (await fetch(respondWith(servers, { body: "abc" }))).body }),
  requestHeaders: ({ servers }) =>
    each(["café", "한", "", " a\t", 1], (value) =>
      seen(`${servers.http}/echo`, { headers: { "x-a": value } }, ["x-a"]),
    ),
  loneSurrogates: async ({ servers }) =>
    (await fetch(`${servers.http}/echo/\ud83d?\ud83d`, { headers: { "x-a": "\ud83d" } })).status,
  async responseHeaders({ servers }) {
    const { headers } = await fetch(
      respondWith(servers, { headers: { "set-cookie": ["a=1", "b=2"], "x-a": ["1", "2"], "x-b": "caf\xc3\xa9" } }),
    );
    return [headers.getSetCookie(), headers.get("x-a"), headers.get("x-b")];
  },
  statuses: ({ servers }) =>
    each([200, 204, 304, 404, 500], async (status) => {
      const response = await fetch(respondWith(servers, { status }));
      return [response.status, response.statusText, response.ok, response.body === null, await response.text()];
    }),
  async head({ servers }) {
    const response = await fetch(respondWith(servers, { body: "abc" }), { method: "HEAD" });
    return [response.headers.get("content-length"), await response.text()];
  },
  redirects: ({ servers }) =>
    each([301, 302, 303, 307, 308], (status) =>
      each(["POST", "PUT"], (method) =>
        seen(
          respondWith(servers, { status, headers: { location: "/echo?a" } }),
          { method, body: "b", headers: { authorization: "c" } },
          ["authorization"],
        ),
      ),
    ),
  redirectModes: ({ servers }) =>
    each(["follow", "manual", "error", "other"], async (redirect) => {
      const { status, redirected, url } = await fetch(
        respondWith(servers, { status: 302, headers: { location: "/echo" } }),
        { redirect },
      );
      return [status, redirected, url];
    }),
  badRedirects: ({ servers }) =>
    each([
      () => fetch(`${servers.http}/loop`),
      () => fetch(respondWith(servers, { status: 302, headers: { location: "http://" } })),
      () =>
        fetch(respondWith(servers, { status: 307, headers: { location: "/echo" } }), {
          method: "POST",
          body: streamOf("a"),
        }),
      () => text(fetch(respondWith(servers, { status: 302, body: "no location" }))),
    ]),
  encodings: ({ servers }) =>
    each(["gzip", "br", "identity", "other"], (encoding) =>
      each([0, 1, 9000], async (repeat) => {
        const body = "The government of the United States, é. ";
        return (await text(fetch(respondWith(servers, { body, repeat, encoding })))) === body.repeat(repeat);
      }),
    ),
  cutEncodings: ({ servers }) =>
    each(["gzip", "br"], (encoding) =>
      each([5, -1], (cut) =>
        text(fetch(respondWith(servers, { body: "some text ", repeat: 9, encoding, cut }))).catch(() => "failed"),
      ),
    ),
  encodingHeader: async ({ servers }) =>
    (await fetch(respondWith(servers, { body: "a", encoding: "gzip" }))).headers.get("content-encoding"),
  manualEncoding: async ({ servers }) =>
    (await fetch(respondWith(servers, { body: "a", encoding: "gzip" }), { encodeResponseBody: "manual" })).bytes(),
  brokenBody: ({ servers }) => text(fetch(`${servers.http}/broken`)).catch(() => "failed"),
  refused: ({ servers }) => fetch(servers.http.replace(/\d+$/, "1")).catch(() => "failed"),
  abort: ({ servers }) =>
    each([AbortSignal.abort(), AbortSignal.abort("why"), AbortSignal.timeout(20)], (signal) =>
      fetch(`${servers.http}/silent`, { signal }),
    ),
  async abortBody({ servers }) {
    const controller = new AbortController();
    const response = await fetch(`${servers.http}/endless`, controller);
    setTimeout(() => controller.abort(), 5);
    return attempt(() => response.text());
  },
  async cancelBody({ servers }) {
    const reader = (await fetch(`${servers.http}/endless`)).body.getReader();
    return [await reader.read(), await reader.cancel(), (await reader.read()).done];
  },
  ignoredOptions: ({ servers }) =>
    seen(`${servers.http}/echo`, {
      cf: { cacheTtl: 1 },
      credentials: "include",
      mode: "cors",
      keepalive: true,
      duplex: "half",
      signal: null,
    }),
  cacheModes: ({ servers }) =>
    each(["no-store", "no-cache"], (cache) => seen(`${servers.http}/echo`, { cache }, ["cache-control", "pragma"])),
  concurrent: ({ servers }) =>
    Promise.all(Array.from({ length: 20 }, (_, index) => text(fetch(respondWith(servers, { body: `${index}` }))))),
};
