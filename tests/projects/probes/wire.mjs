// Probes of the bytes that a client sends and receives. Each gets a function that sends a request to src/routes.js.

import { brotliDecompressSync, gunzipSync } from "node:zlib";
import { each, respondWith } from "./src/support.js";

const DECODERS = { br: brotliDecompressSync, gzip: gunzipSync };

const route = (name, args) => `/${name}?with=${encodeURIComponent(JSON.stringify(args))}`;
const framing = ({ status, headers, body }) => [status, headers["content-length"] ?? null, String(body)];
/**
 * For a stream of unknown length. Naru sends its length if it has ended before the head is sent, which depends on
 * timing. A wrong length cuts the body, or fails the request.
 */
const streamed = ({ status, body }) => [status, String(body)];
const decoded = ({ headers, body }) => String(DECODERS[headers["content-encoding"]]?.(body) ?? body);
const ACCEPT = { headers: { "accept-encoding": "gzip, br" } };

export const wireProbes = {
  staleLength: (send) =>
    each(["none", "text", "fixed"], async (body) =>
      framing(await send(route("respond", { body, headers: { "content-length": 4 } }))),
    ),
  staleLengthOfStream: async (send) =>
    streamed(await send(route("respond", { body: "stream", headers: { "content-length": 4 } }))),
  head: (send) =>
    each([{ body: "text" }, { body: "none", headers: { "content-length": 4 } }], async (args) =>
      framing(await send(route("respond", args), { method: "HEAD" })),
    ),
  statuses: (send) =>
    each([201, 204, 304, 599], async (status) => framing(await send(route("respond", { body: "none", status })))),
  relay: (send, servers) =>
    each([{}, { clone: true }], async (args) =>
      framing(await send(route("relay", { url: respondWith(servers, { body: "head" }), ...args }))),
    ),
  relayChanged: async (send, servers) =>
    streamed(await send(route("relay", { url: respondWith(servers, { body: "head" }), change: true }))),
  relayEncoded: (send, servers) =>
    each(["gzip", "br"], (encoding) =>
      each([false, true], async (change) =>
        decoded(await send(route("relay", { url: respondWith(servers, { body: "head", encoding }), change }), ACCEPT)),
      ),
    ),
  contentEncoding: (send) =>
    each(
      [
        ["text", "gzip"],
        ["stream", "gzip"],
        ["text", "br"],
        ["gzip", "gzip", "manual"],
      ],
      async ([body, encoding, encodeBody]) =>
        decoded(await send(route("respond", { body, encodeBody, headers: { "content-encoding": encoding } }), ACCEPT)),
    ),
  compressedAlready: async (send) =>
    decoded(await send(route("respond", { body: "gzip", headers: { "content-encoding": "gzip" } }), ACCEPT)),
  responseHeader: async (send) =>
    (await send(route("respond", { body: "none", headers: { "content-disposition": 'attachment; filename="한é"' } })))
      .headers["content-disposition"],
  requests: (send) =>
    each(
      [
        ["", { headers: { "x-name": "caf\xc3\xa9" } }],
        ["/%ff%?a=%ud83d|", { headers: { "x-name": ["a", "b"] } }],
        ["", { method: "PROPFIND", body: Buffer.of(255) }],
        ["", { method: "POST" }],
      ],
      async ([path, options]) => JSON.parse((await send(`/request${path}`, options)).body),
    ),
  missingBody: async (send) => JSON.parse((await send("/request", { method: "DELETE" })).body)[3],
  notModified: async (send) =>
    (await send(route("respond", { body: "none", status: 304, headers: { "content-length": 4 } }))).status,
  async forgottenTimer(send) {
    await send("/forget");
    return JSON.parse((await send("/next")).body);
  },
  async echo(send) {
    const content = "é0123456".repeat(100_000);
    const { headers, body } = await send("/echo", { method: "POST", body: content });
    return [headers["set-cookie"], String(body) === content];
  },
};
