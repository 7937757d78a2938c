// The module `cloudflare:workers`. An import of any other of its names fails when the application is bundled.

// The command line writes this file for each project.
import config from "./config.json";
import { buildTime } from "naru:build";
import { createEnv } from "./env.js";
import { createWaitUntil } from "./handler.js";
import { unsupported } from "./host.js";

// The storage makes each `await` slower. The annotation keeps it out of a bundle that does not import `waitUntil`.
export const waitUntil = /* @__PURE__ */ (() => {
  const { AsyncLocalStorage } = require("node:async_hooks");
  return createWaitUntil(new AsyncLocalStorage());
})();

export const env = createEnv({ ...config, buildTime }, process.env);

export class WorkerEntrypoint {
  constructor(ctx, env) {
    this.ctx = ctx;
    this.env = env;
  }
}

/** Naru caches no responses, so there is none to purge. */
export const cache = { purge: async () => ({ success: true, errors: [] }) };

// An application whose bindings are waived still declares its subclasses of these.
export const DurableObject = /* @__PURE__ */ unsupportedClass("Durable Objects");
export const WorkflowEntrypoint = /* @__PURE__ */ unsupportedClass("Workflows");
// oxlint-disable-next-line no-extraneous-class -- It only marks its subclasses.
export class RpcTarget {}

function unsupportedClass(feature) {
  return function () {
    throw unsupported(`${feature} in its interpreter: set \`engine = "workerd"\` in naru.toml`);
  };
}
