// The module `cloudflare:workers`. An import of any other of its names fails when the application is bundled.

// The command line writes this file for each project.
import config from "./config.json";
import { createEnv } from "./env.js";

export { waitUntil } from "./handler.js";

export const env = createEnv(config, process.env);

export class WorkerEntrypoint {
  constructor(ctx, env) {
    this.ctx = ctx;
    this.env = env;
  }
}
