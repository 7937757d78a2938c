// Makes `env` from the container's variables and the bindings of the project.

import { assets } from "./assets.js";
import { D1Database } from "./d1.js";
import { createService } from "./fetcher.js";
import { createHash } from "./host.js";
import { hyperdrive } from "./hyperdrive.js";
import { KVNamespace } from "./kv.js";
import { Queue } from "./queue.js";
import { R2Bucket } from "./r2.js";
import { RateLimit } from "./rate-limit.js";

const BINDINGS = {
  assets: () => assets,
  d1: ({ target }) => new D1Database(target),
  hyperdrive: ({ name }) => hyperdrive(name, process.env[name]),
  kv: ({ target }) => new KVNamespace(target),
  queue: ({ target, delay }) => new Queue(target, delay),
  r2: ({ target }) => new R2Bucket(target),
  ratelimit: ({ target, rate }) => new RateLimit(target, rate),
  service: createService,
  version: (_, variables, config) => versionMetadata(variables.HOSTNAME ?? "", config.buildTime),
};

/** `config` is the `AdapterConfig` of the command line. */
export function createEnv(config, variables) {
  const env = { ...variables };
  for (const name of config.jsonVariables) {
    try {
      env[name] = JSON.parse(env[name]);
    } catch {
      // A flag or a secret has replaced the wrangler file's value by a text.
    }
  }
  for (const binding of config.bindings) {
    // Code tests for an optional binding with `if (env.NAME)`.
    if (binding.kind === "waived") continue;
    // A binding that the project has not declared must not hide a variable.
    if (config.hasWranglerFile || !(binding.name in env))
      env[binding.name] = BINDINGS[binding.kind](binding, variables, config);
  }
  return env;
}

/** The pods of a version have one name but for the last five characters. The `id` has the form of a UUID. */
function versionMetadata(podName, timestamp) {
  const digest = createHash("md5")
    .update(timestamp + podName.slice(0, -5))
    .digest("hex");
  return { id: digest.replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-"), tag: "", timestamp };
}
