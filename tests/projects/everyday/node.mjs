// The peer: the same handlers on Node.js, at the port in its argument.

import { createServer } from "node:http";
import { json as readJson } from "node:stream/consumers";

import { json, log } from "./worker/handler.js";

createServer(async (request, response) => {
  const result = request.url === "/json" ? await json({ json: () => readJson(request) }) : log();
  response.end(await result.text());
}).listen(Number(process.argv[2]), "127.0.0.1");
