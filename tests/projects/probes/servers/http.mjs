// The server that the probes of `fetch` and of libraries call. The result is its origin.

import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { brotliCompressSync, deflateSync, gzipSync } from "node:zlib";

const COMPRESSORS = { br: brotliCompressSync, deflate: deflateSync, gzip: gzipSync };

const routes = {
  /** Responds with the request. */
  echo: ({ method, url, headers }, response, body) =>
    response.setHeader("content-type", "application/json").end(JSON.stringify({ method, url, headers, body })),
  /** Responds as the next segment of the path says, which is JSON in base64url. */
  respond(_request, response, _body, segment) {
    const { status = 200, headers = {}, body = "", repeat = 1, encoding, cut } = JSON.parse(Buffer.from(segment, "base64url"));
    const bytes = (COMPRESSORS[encoding] ?? Buffer.from)(body.repeat(repeat)).subarray(0, cut);
    response.writeHead(status, { "content-length": bytes.length, ...(encoding && { "content-encoding": encoding }), ...headers });
    response.end(bytes);
  },
  loop: (_request, response) => response.writeHead(302, { location: "/loop" }).end(),
  broken: (_request, response) => response.write("part", () => response.destroy()),
  endless: (_request, response) => response.write("part"),
  silent() {},
};

export default async function start(host) {
  const server = createServer(async (request, response) => {
    const [, route, segment] = request.url.split(/[/?]/);
    routes[route](request, response, await text(request).catch(String), segment);
  });
  server.keepAliveTimeout = 0;
  await once(server.listen(0, host), "listening");
  return `http://${host}:${server.address().port}`;
}
