// A Hyperdrive binding: the URL in the secret of its name, and that URL's parts. Drivers connect to the database itself.

import { host } from "./host.js";

const DEFAULT_PORTS = { "postgres:": 5432, "postgresql:": 5432, "mysql:": 3306 };
const REQUIRES_TLS = /[?&]ssl(-?mode=(require|verify|no-verify)|=(true|1|\{|%7B))/i;

/** `undefined` unless `text` is a database's URL. The parser's own errors would quote the password. */
function parse(text) {
  try {
    const url = new URL(text);
    // After an unescaped `/`, `?` or `#` in a password, the parsed host is a part of the credentials.
    if (!DEFAULT_PORTS[url.protocol] || !url.hostname || (url.pathname + url.search + url.hash).includes("@")) return;
    const [user, password, database] = [url.username, url.password, url.pathname.slice(1)].map(decodeURIComponent);
    const port = Number(url.port || DEFAULT_PORTS[url.protocol]);
    return { host: url.hostname.replace(/[[\]]/g, ""), port, user, password, database };
  } catch {
    return undefined;
  }
}

/** @param {string} address */
export function requiresTls(address) {
  return REQUIRES_TLS.test(address);
}

/** Throws without a valid `address`, so that the version does not become ready. */
export function hyperdrive(name, address) {
  const parts = parse(address);
  if (!parts) {
    throw new TypeError(
      `the Hyperdrive binding ${name} needs a secret of that name, with a URL such as ` +
        "postgres://USER:PASSWORD@HOST/DATABASE or mysql://…, whose password is percent-encoded",
    );
  }
  const { sockets } = host();
  sockets.requireLogin(name);
  if (requiresTls(address)) sockets.requireTls(parts.host, parts.port, name);
  const connect = () => sockets.connect({ hostname: parts.host, port: parts.port }, { secureTransport: "starttls" });
  return { ...parts, connectionString: address, connect };
}
