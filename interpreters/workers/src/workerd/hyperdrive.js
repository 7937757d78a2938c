// A Hyperdrive binding in workerd. As in the interpreter, drivers connect to the database itself.

import sockets from "cloudflare-internal:sockets";

/** @typedef {{ host: string, port: number, password: string, requiresTls: boolean }} Database */

/**
 * @param {{ database: Database }} env The binding's value in the interpreter.
 * @returns {object}
 */
export default function hyperdrive({ database: { password, requiresTls, ...parts } }) {
  return {
    ...parts,
    // At Cloudflare, a driver that gets the parts sends them in clear. Unlike the interpreter, workerd cannot stop that.
    get password() {
      if (!requiresTls) return password;
      throw new TypeError("this Hyperdrive binding requires TLS: give the driver its connectionString, and not its password");
    },
    connect: () => sockets.connect({ hostname: parts.host, port: parts.port }, { secureTransport: "starttls" }),
  };
}
