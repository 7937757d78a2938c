// Runs the probes on workerd and on Naru. Their results must be equal, or be listed in differences.mjs.
//
// usage: node run.mjs [--url URL --host ADDRESS --engine ENGINE] [AREA[/PATTERN]...]
//
// URL is that of this project on Naru. Without it, workerd's results are printed. The stand-ins listen at ADDRESS,
// which must be a node's: pods reach no other loopback address of the host. ENGINE is the one that runs the project on Naru:
// `interpreter`, which is the default, or `workerd`.
//
// - Each file in src/areas exports `probes`: functions that get `{ env, ctx, request, servers }`, and return any value.
// - The probes of the area `wire` run here, as clients of src/routes.js.
// - Each file in servers/ starts a stand-in for a remote service. Its result is in `servers`, under the file's name.

import { once } from "node:events";
import { readdirSync } from "node:fs";
import { request } from "node:http";
import { parse } from "node:path";
import { buffer } from "node:stream/consumers";
import { parseArgs } from "node:util";
import { differencesOf } from "./differences.mjs";
import { wireProbes } from "./wire.mjs";
import { startWorkerd } from "./workerd.mjs";

/** It only ends a probe that hangs. */
const TIMEOUT_MS = 180_000;

const stems = (dir) => readdirSync(dir).map((file) => parse(file).name);

/** Sends a request as it is, and decodes nothing. Like curl, it takes `*.localhost` for this host. */
async function send(url, path, { method = "GET", headers = {}, body } = {}) {
  const { host, hostname, port } = new URL(url);
  const address = { host: hostname.endsWith(".localhost") ? "127.0.0.1" : hostname, port, agent: false };
  const options = { ...address, path, method, headers: { host, ...headers }, signal: AbortSignal.timeout(TIMEOUT_MS) };
  const [response] = await once(request(options).end(body), "response");
  return { status: response.statusCode, headers: response.headers, body: await buffer(response) };
}

async function callArea(url, area, options) {
  const { status, body } = await send(url, `/probes/${area}`, options);
  if (status !== 200) throw new Error(`status ${status}: ${body}`);
  return JSON.parse(body);
}

/** Returns `{ value }` or `{ error }`. */
async function runProbe(url, area, name, servers) {
  try {
    if (area === "wire") return { value: await wireProbes[name]((...args) => send(url, ...args), servers) };
    return await callArea(url, area, { method: "POST", body: JSON.stringify({ name, servers }) });
  } catch (error) {
    return { error: String(error) };
  }
}

const shorten = (value) => JSON.stringify(value)?.slice(0, 600);
const shape = (value) => value instanceof Object && `${Array.isArray(value)} ${Object.keys(value).sort()}`;

/** A line for each place in which two JSON values differ. */
function compare(expected, actual, path = "") {
  if (shape(expected) && shape(expected) === shape(actual)) {
    return Object.keys(expected).flatMap((key) => compare(expected[key], actual[key], `${path}.${key}`));
  }
  return expected === actual ? [] : [`${path}: workerd ${shorten(expected)}, Naru ${shorten(actual)}`];
}

/** The reasons for which a probe fails. */
function judge(difference, expected, actual) {
  if ("error" in expected) return [`it throws on workerd: ${expected.error}`];
  const mismatches = compare(expected, actual);
  if (!difference) return mismatches;
  if (mismatches.length === 0) return ["the results are equal: remove it from differences.mjs"];
  const { naru } = difference;
  const isListed =
    naru instanceof RegExp
      ? naru.test(actual.error ?? JSON.stringify(actual.value))
      : compare({ value: naru }, actual).length === 0;
  return isListed ? [] : [`differences.mjs lists another result than ${shorten(actual)}`];
}

/** Returns the number of failures. */
async function runAll(workerdUrl, { url: naruUrl, host, engine }, filters) {
  const differences = differencesOf(engine);
  const servers = {};
  for (const name of stems("servers")) servers[name] = await (await import(`./servers/${name}.mjs`)).default(host);
  const ids = [];
  let failures = 0;
  const report = (id, reasons) => {
    if (reasons.length === 0) return;
    failures++;
    console.log([`FAIL ${id}`, ...reasons].join("\n    "));
  };
  // `wire` probes the end of timers, which an instance keeps once it has opened a socket.
  for (const filter of filters.length > 0 ? filters : ["wire", ...stems("src/areas")]) {
    const [area, pattern = ""] = filter.split("/");
    const names = area === "wire" ? Object.keys(wireProbes) : await callArea(workerdUrl, area);
    for (const name of names.filter((name) => name.match(pattern))) {
      const id = `${area}/${name}`;
      ids.push(id);
      const expected = await runProbe(workerdUrl, area, name, servers);
      if (naruUrl) report(id, judge(differences[id], expected, await runProbe(naruUrl, area, name, servers)));
      else console.log(id, "error" in expected ? `THROWS ${expected.error}` : JSON.stringify(expected.value));
    }
  }
  if (filters.length === 0) {
    for (const id of Object.keys(differences)) report(id, ids.includes(id) ? [] : ["there is no such probe"]);
  }
  console.log(`${ids.length} probes, ${failures} failures`);
  return failures;
}

const options = {
  url: { type: "string" },
  host: { type: "string", default: "127.0.0.1" },
  engine: { type: "string", default: "interpreter" },
};
const { values, positionals } = parseArgs({ options, allowPositionals: true });
const workerd = await startWorkerd();
const failures = await runAll(await workerd.ready, values, positionals).finally(() => workerd.dispose());
// The stand-ins would keep the process alive.
process.stdout.write("", () => process.exit(failures > 0 ? 1 : 0));
