// Writes the same files as a framework's build for Workers, which may add bindings and variables.

import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";

const targetEnvironment = process.env.CLOUDFLARE_ENV;
const { env, ...top } = JSON.parse(readFileSync("wrangler.json"));
const input = { ...top, ...env[targetEnvironment] };
const generated = {
  ...input,
  name: [top.name, targetEnvironment].filter(Boolean).join("-"),
  targetEnvironment,
  main: "index.jsx",
  assets: { directory: "../client" },
  vars: { ...input.vars, ADDED: "built" },
  kv_namespaces: [{ binding: "VISITS" }],
};

for (const [path, content] of Object.entries({
  ".wrangler/deploy/config.json": JSON.stringify({ configPath: "../../dist/server/wrangler.json" }),
  "dist/client/page.txt": "static",
  "dist/server/bytes.bin": new Uint8Array([0, 255]),
  // The entry loads only if tsconfig.json is applied to it.
  "dist/server/index.jsx": `${readFileSync("worker.js")}globalThis.element = <main />;`,
  "dist/server/tsconfig.json": JSON.stringify({ compilerOptions: { jsxFactory: "String" } }),
  "dist/server/terms.md": "# Terms",
  "dist/server/wrangler.json": JSON.stringify(generated),
})) {
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(path, content);
}
