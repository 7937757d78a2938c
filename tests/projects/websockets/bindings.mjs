// Runs scenarios through the service binding of front/, on Naru and on workerd, and compares the transcripts.
// Arguments: the URL of the front on Naru, this host's address for guests, and the address of server/ if that is behind it.

import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import { Miniflare } from "miniflare";
import { scenarios, transcribe } from "./scenarios.mjs";
import { describeWorker } from "./workerd.mjs";

const [naru, host, server] = process.argv.slice(2);

const large = { messages: [Buffer.alloc(5 << 20, "naru!")] };
const use = (path) => ({ path, isPlain: true });
const { text, binary, subprotocol, clientCloses, clientClosesWithoutCode, clientVanishes } = scenarios.javascript;
const { serverCloses, serverClosesWithoutCode, burst, failure, closedAtOnce, refused } = scenarios.javascript;

/** The scenarios of each mode of the front. */
function forWorker() {
  const closing = { clientCloses, clientClosesWithoutCode, clientVanishes, serverCloses, serverClosesWithoutCode, closedAtOnce };
  const relayed = { text, binary, subprotocol, burst, ...closing, refused, large: { ...large, path: "/echo", count: 1 } };
  return {
    pass: { ...scenarios.javascript, ...relayed },
    copy: { subprotocol, refused },
    relay: { ...relayed, failure },
    use: { brief: use("/brief"), refused: use("/refuse") },
  };
}

function forServer() {
  const echoes = {
    text: { ...text, count: text.messages.length },
    binary: { ...binary, count: binary.messages.length },
    large: { ...large, count: 1 },
    subprotocol: { ...subprotocol, messages: ["a"] },
    clientCloses: { ...clientCloses, messages: ["a"] },
    fragments: { messages: ["fragments"], count: 1 },
    death: { messages: ["die"] },
    serverCloses,
    refused,
  };
  const relayed = Object.fromEntries(Object.entries(echoes).map(([name, scenario]) => [name, { path: "/", ...scenario }]));
  return { pass: relayed, relay: relayed, use: { close: use("/?send=a&send=close"), death: use("/?send=die"), refused: use("/refuse") } };
}

/** Where workerd drops a connection, Naru sends these close frames. */
const closes = { "pass failure": [1011, ""], "relay failure": [1011, ""], "pass death": [1011, "the service failed"] };

const front = { ...(await describeWorker("front")), unsafeDirectSockets: [{ host: "127.0.0.1" }] };
if (server) front.serviceBindings.BACK = { external: { address: server, http: {} } };
const workerd = new Miniflare({ cf: false, workers: server ? [front] : [front, await describeWorker("javascript")] });
const reference = await workerd.unsafeGetDirectURL("front");
const timeout = (side) => setTimeout(60_000).then(() => assert.fail(`${side} has not finished the scenario`));

for (const [mode, chosen] of Object.entries(server ? forServer() : forWorker())) {
  for (const [name, { path = "/record", ...rest }] of Object.entries(chosen)) {
    const scenario = { ...rest, path: `${path}${path.includes("?") ? "&" : "?"}mode=${mode}` };
    try {
      const expected = await Promise.race([transcribe(reference, "127.0.0.1", scenario), timeout("workerd")]);
      const actual = await Promise.race([transcribe(naru, host, scenario), timeout("Naru")]);
      const close = closes[`${mode} ${name}`];
      assert.deepEqual(actual, close ? { ...expected, close } : expected);
    } catch (error) {
      console.error(`${mode} ${name}: ${error.message}`);
      process.exitCode = 1;
    }
  }
}
await workerd.dispose();
if (!server) {
  // workerd is no judge of this, since it stops the other Worker together with its caller.
  const forgotten = await Promise.race([transcribe(naru, host, { path: "/record?mode=forget" }), timeout("Naru")]);
  assert.equal(forgotten.server.at(-2)[0], 1006, "a socket must end with the request that has opened it");
}
process.exit();
