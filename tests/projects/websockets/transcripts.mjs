// Runs the scenarios against Naru and against a reference server, and compares the transcripts.
// Arguments: the language, the URL on Naru, this host's address for guests, and for Python the URL on uvicorn.

import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import { scenarios, transcribe } from "./scenarios.mjs";
import { startWorkerd } from "./workerd.mjs";

const [language, naru, host, uvicorn] = process.argv.slice(2);

/** Where the reference drops the connection, Naru sends a close frame. */
const closesWith = (code) => (transcript) => {
  assert.deepEqual(transcript.close, [1006, ""]);
  return { ...transcript, close: [code, ""] };
};

/** Each turns the reference's transcript into Naru's. The reference pages of both languages list them. */
const differences = {
  javascript: { failure: closesWith(1011) },
  python: {
    failure: closesWith(1011),
    returnsWhileOpen: closesWith(1000),
    clientVanishes: ({ server, ...client }) => ({ ...client, server: server.map((event) => (event === 1005 ? 1006 : event)) }),
  },
};

const workerd = uvicorn ? undefined : await startWorkerd({ unsafeDirectSockets: [{ host: "127.0.0.1" }] });
const reference = uvicorn ?? (await workerd.unsafeGetDirectURL());
const timeout = (side) => setTimeout(60_000).then(() => assert.fail(`${side} has not finished the scenario`));

for (const [name, scenario] of Object.entries(scenarios[language])) {
  try {
    const expected = await Promise.race([transcribe(reference, "127.0.0.1", scenario), timeout("the reference")]);
    const actual = await Promise.race([transcribe(naru, host, scenario), timeout("Naru")]);
    assert.deepEqual(actual, differences[language][name]?.(expected) ?? expected);
  } catch (error) {
    console.error(`${name}: ${error.message}`);
    process.exitCode = 1;
  }
}
await workerd?.dispose();
process.exit();
