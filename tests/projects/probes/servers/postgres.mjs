// Responds to each simple query with one row: https://www.postgresql.org/docs/current/protocol-message-formats.html.
// The result is its URL. Other tests run the drivers against a real server.

import { once } from "node:events";
import { createServer } from "node:net";

const message = (type, body) => `${type}\0\0\0${String.fromCharCode(body.length + 4)}${body}`;

const READY = message("Z", "I");
/** The column `n`, of the type int4, as text. */
const COLUMNS = message("T", `\0\x01n\0${"\0".repeat(9)}\x17\0\x04${"\0".repeat(6)}`);
/** By the first byte of a client's message, which has no type at the start. */
const RESPONSES = {
  "\0": message("R", "\0\0\0\0") + READY,
  Q: COLUMNS + message("D", "\0\x01\0\0\0\x0242") + message("C", "SELECT 1\0") + READY,
};

export default async function start(host) {
  const server = createServer((socket) => {
    socket.setEncoding("latin1").on("error", () => {});
    socket.on("data", ([type]) => (type in RESPONSES ? socket.write(RESPONSES[type]) : socket.end()));
  });
  await once(server.listen(0, host), "listening");
  return `postgres://user@${host}:${server.address().port}/db`;
}
