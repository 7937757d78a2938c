// The module `cloudflare:workers`. An import of any other of its names fails when the application is bundled.

// The command line writes this file for each project.
import config from "./config.json";
import { createEnv } from "./env.js";
import { createWaitUntil } from "./handler.js";

// The storage makes each `await` slower. The annotation keeps it out of a bundle that does not import `waitUntil`.
export const waitUntil = /* @__PURE__ */ (() => {
  const { AsyncLocalStorage } = require("node:async_hooks");
  return createWaitUntil(new AsyncLocalStorage());
})();

export const env = createEnv(config, process.env);

export class WorkerEntrypoint {
  constructor(ctx, env) {
    this.ctx = ctx;
    this.env = env;
  }
}
