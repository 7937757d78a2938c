// The entry of the bundle. The command line makes `naru:application` an alias of the project's own entry.

import config from "./config.json";
import { createHandler } from "./handler.js";
import { host } from "./host.js";
import { env } from "./module.js";

import application from "naru:application";

host().serve(createHandler(application, env, config));
