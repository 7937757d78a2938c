// The entry of the bundle. ../bundle.mjs makes `naru:handlers` from the project's own entry.

import config from "./config.json";
import { createHandler } from "./handler.js";
import { host } from "./host.js";
import { env } from "./module.js";

import application from "naru:handlers";

host().serve(createHandler(application, env, config));
