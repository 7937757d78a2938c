// A TCP server that echoes, and ends its stream after a `.` or after the client has. The result is its address.

import { once } from "node:events";
import { createServer } from "node:net";

export default async function start(host) {
  const server = createServer((socket) => {
    socket.on("data", (bytes) => (bytes.includes(".") ? socket.end(bytes) : socket.write(bytes))).on("error", () => {});
  });
  await once(server.listen(0, host), "listening");
  return { host, port: server.address().port };
}
