// `cloudflare:sockets`, `node:net` and `node:tls`. tests/projects/drivers has the handshakes, with real servers.

import { connect } from "cloudflare:sockets";
import { AsyncLocalStorage } from "node:async_hooks";
import { once } from "node:events";
import net from "node:net";
import tls from "node:tls";
import { attempt, each } from "../support.js";

const open = ({ tcp }, options) => connect({ hostname: tcp.host, port: tcp.port }, options);
const bytes = (text) => new TextEncoder().encode(text);
const readAll = (socket) => new Response(socket.readable).text();
const outcomes = async (promises) => (await Promise.allSettled(promises)).map(({ status }) => status);

export const probes = {
  async echo({ servers }) {
    const socket = open(servers);
    const { remoteAddress } = await socket.opened;
    const writer = socket.writable.getWriter();
    for (const chunk of [bytes("a"), bytes("b").buffer, "é", bytes(".")]) await writer.write(chunk);
    const isAddress = remoteAddress === `${servers.tcp.host}:${servers.tcp.port}`;
    return [isAddress, socket.secureTransport, socket.upgraded, await readAll(socket)];
  },
  async halfOpen({ servers }) {
    const socket = open(servers, { allowHalfOpen: true });
    const [text] = await Promise.all([readAll(socket), new Response("x".repeat(300_000)).body.pipeTo(socket.writable)]);
    return text.length;
  },
  async ownBuffer({ servers }) {
    const socket = open(servers);
    await socket.writable.getWriter().write(bytes("a."));
    const reader = socket.readable.getReader({ mode: "byob" });
    return each([1, 1, 1], async (size) => (await reader.read(new Uint8Array(size))).value);
  },
  async close({ servers }) {
    const socket = open(servers);
    await socket.opened;
    await socket.close();
    return outcomes([socket.closed, socket.close(), socket.writable.getWriter().write(bytes("a"))]);
  },
  refused({ servers }) {
    const socket = connect(`${servers.tcp.host}:1`);
    return outcomes([socket.opened, socket.closed]);
  },
  readRefused: ({ servers }) => outcomes([readAll(connect(`${servers.tcp.host}:1`))]),
  writeRefused: ({ servers }) => outcomes([connect(`${servers.tcp.host}:1`).writable.getWriter().write(bytes("a"))]),
  closeRefused: ({ servers }) => outcomes([connect(`${servers.tcp.host}:1`).close()]),
  async readClosed({ servers }) {
    const socket = open(servers);
    await socket.opened;
    await socket.close();
    return attempt(() => socket.readable.getReader().read());
  },
  async failedHandshake({ servers }) {
    const socket = open(servers, { secureTransport: "on" });
    return outcomes([socket.opened, readAll(socket)]);
  },
  oddAddresses: () => each([{ hostname: "localhost" }, "localhost:0", "localhost:1/a"].map((address) => () => void connect(address))),
  noHostname: () => attempt(() => void connect({ port: 1 })),
  async netRefused({ servers }) {
    const [error] = await once(net.connect(1, servers.tcp.host), "error");
    return error.code;
  },
  invalid: ({ servers }) =>
    each([
      ...["", "db", "db:65536", "a b:1", undefined].map((address) => () => connect(address)),
      () => open(servers, { secureTransport: "yes" }),
      () => open(servers).startTls(),
    ]),
  isIP: () => each(["1.2.3.4", "01.2.3.4", "1.2.3", "1.2.3.256", "::", "::ffff:1.2.3.4", "fe80::1%a", "1::2::3", "[::1]", "", null], net.isIP),
  async events({ servers }) {
    const socket = net.connect(servers.tcp).setEncoding("utf8").setNoDelay();
    const seen = [socket.connecting, socket.readyState];
    for (const name of ["connect", "ready", "data", "end"]) socket.on(name, (value) => seen.push([name, value]));
    socket.write("c3a92e", "hex");
    return [await once(socket, "close"), seen, socket.bytesRead, socket.destroyed, socket.readyState];
  },
  async timeout({ servers }) {
    const socket = net.createConnection(servers.tcp.port, servers.tcp.host);
    await once(socket, "connect");
    await once(socket.setTimeout(1), "timeout");
    return [socket.readyState, socket.remotePort === servers.tcp.port, await once(socket.destroy(), "close")];
  },
  stores({ servers }) {
    const visitor = new AsyncLocalStorage();
    const echo = (resolve) => net.connect(servers.tcp).on("data", () => resolve(visitor.getStore())).write(".");
    return Promise.all(["ann", "bob"].map((name) => visitor.run(name, () => new Promise(echo))));
  },
  timerStores() {
    const visitor = new AsyncLocalStorage();
    visitor.run("ann", () => setTimeout(() => {}));
    return new Promise((resolve) => setTimeout(() => resolve(visitor.getStore()), 5));
  },
  ports: () => each([{}, { port: -1 }, { port: 65536 }, { port: "x" }], async (options) => (await attempt(() => net.connect(options))).code),
  unconnected: () => attempt(() => once(new net.Socket().end("a"), "close")),
  async noTls({ servers }) {
    const socket = tls.connect(servers.tcp);
    return [socket.encrypted, socket instanceof net.Socket, await outcomes([once(socket, "secureConnect")])];
  },
};
