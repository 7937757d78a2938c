// `connect` of `cloudflare:sockets`: <https://sockets-api.proposal.wintertc.org/>

import { encodeUtf8, view } from "../bytes.js";
import { Connection } from "./connection.js";

const TRANSPORTS = ["off", "on", "starttls"];

export function connect(address, options) {
  const { secureTransport = "off", allowHalfOpen = false } = options ?? {};
  if (!TRANSPORTS.includes(secureTransport)) throw new TypeError(`secureTransport must be one of ${TRANSPORTS.join(", ")}`);
  const text = typeof address === "string" ? address : `${address.hostname ?? ""}:${address.port}`;
  const [, host, port] = /^([\w.:[\]-]+):(\d+)$/.exec(text) ?? [];
  if (!host || Number(port) > 65535) throw new TypeError("the address of a socket must have a host name and a port");
  const connection = new Connection(host, Number(port));
  if (secureTransport === "on") connection.startTls(host);
  return new Socket(connection, secureTransport, allowHalfOpen);
}

/** Most applications await only one of a socket's promises, so a rejection of the others is not unhandled. */
function optionalPromise() {
  const resolvers = Promise.withResolvers();
  resolvers.promise.catch(() => {});
  return resolvers;
}

class Socket {
  upgraded = false;
  /** `undefined` once this socket is closed or upgraded. */
  #connection;
  #allowsHalfOpen;
  #opened = optionalPromise();
  #closed = optionalPromise();
  /** The controllers of the streams, while they are open. */
  #incoming;
  #outgoing;
  /** The write in progress, which never rejects. */
  #writing;

  constructor(connection, secureTransport, allowsHalfOpen) {
    this.#connection = connection;
    this.#allowsHalfOpen = allowsHalfOpen;
    this.secureTransport = secureTransport;
    this.opened = this.#opened.promise;
    this.closed = this.#closed.promise;
    this.readable = new ReadableStream({
      type: "bytes",
      start: (controller) => void (this.#incoming = controller),
      pull: () => this.#connection?.resume(),
      cancel: () => {
        this.#incoming = undefined;
        if (!this.#outgoing) this.#finish();
      },
    });
    this.writable = new WritableStream({
      start: (controller) => void (this.#outgoing = controller),
      write: (chunk) => this.#send((done) => connection.write(typeof chunk === "string" ? encodeUtf8(chunk) : view(chunk), done)),
      close: async () => {
        await this.#send((done) => connection.end(done));
        this.#outgoing = undefined;
        if (!this.#incoming) this.#finish();
      },
      abort: () => this.#finish(),
    });
    connection.listener = {
      [secureTransport === "on" ? "secure" : "connect"]: () => this.#opened.resolve({ remoteAddress: connection.server }),
      data: (bytes) => {
        connection.pause();
        this.#incoming?.enqueue(bytes);
      },
      end: () => {
        this.#endIncoming();
        if (!allowsHalfOpen || !this.#outgoing) this.close();
      },
      error: (error) => this.#finish(error),
      abandoned: () => this.#finish(),
    };
  }

  /** Sends what has been written, and closes both streams. */
  async close() {
    // The stream passes on each queued chunk a few jobs after the one before.
    do {
      await this.#writing;
      await new Promise((resolve) => setTimeout(resolve));
    } while (this.#writing);
    this.#finish();
  }

  startTls(options) {
    const connection = this.#connection;
    if (this.secureTransport !== "starttls") throw new TypeError('startTls needs a socket with secureTransport "starttls"');
    if (!connection) throw new TypeError("startTls needs a socket that is neither closed nor upgraded");
    this.upgraded = true;
    this.#connection = undefined;
    this.#finish();
    connection.pause();
    connection.startTls(options?.expectedServerHostname ?? connection.host);
    return new Socket(connection, "on", this.#allowsHalfOpen);
  }

  #send(start) {
    const sent = new Promise((resolve, reject) => start((error) => (error ? reject(error) : resolve(undefined))));
    const clear = () => void (this.#writing = undefined);
    this.#writing = sent.then(clear, clear);
    return sent;
  }

  #endIncoming() {
    this.#incoming?.close();
    this.#incoming?.byobRequest?.respond(0);
    this.#incoming = undefined;
  }

  #finish(error = undefined) {
    const reason = error ?? new TypeError("the socket is closed");
    this.#connection?.close();
    this.#opened.reject(reason);
    this.#outgoing?.error(reason);
    if (error) {
      this.#incoming?.error(error);
      this.#closed.reject(error);
    } else {
      this.#endIncoming();
      this.#closed.resolve(undefined);
    }
    this.#connection = this.#incoming = this.#outgoing = undefined;
  }
}
