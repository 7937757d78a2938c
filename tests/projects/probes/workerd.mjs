// Serves this project with workerd, as `wrangler dev` would.

import { readFileSync } from "node:fs";
import { builtinModules } from "node:module";
import { build } from "esbuild";
import { Miniflare } from "miniflare";

/** Leaves Node.js's modules to workerd, which has them only for `import`. */
const nodeModules = {
  name: "node",
  setup({ onResolve, onLoad }) {
    onResolve({ filter: new RegExp(`^(node:.*|${builtinModules.join("|")})$`) }, ({ path, kind }) => ({
      path: path.replace(/^(node:)?/, "node:"),
      ...(kind === "require-call" ? { namespace: "required" } : { external: true }),
    }));
    onLoad({ filter: /./, namespace: "required" }, ({ path }) => ({
      contents: `import exported from "${path}"; module.exports = exported;`,
    }));
  },
};

/** Returns the `Miniflare`, whose `ready` resolves to its URL. `options` are further ones of Miniflare. */
export async function startWorkerd(options) {
  // Without `cf: false`, Miniflare downloads the value of `request.cf`.
  return new Miniflare({ ...options, ...(await describeWorker(".")), cf: false });
}

/** Miniflare's options for the Worker in the directory `dir`. */
export async function describeWorker(dir) {
  const config = JSON.parse(readFileSync(`${dir}/wrangler.json`, "utf8"));
  const { outputFiles } = await build({
    entryPoints: [`${dir}/${config.main}`],
    bundle: true,
    write: false,
    format: "esm",
    target: "es2024",
    keepNames: true,
    conditions: ["workerd", "worker", "browser"],
    define: { "process.env.NODE_ENV": '"production"' },
    external: ["cloudflare:*"],
    plugins: [nodeModules],
    logLevel: "error",
  });
  const names = (bindings = []) => bindings.map(({ binding }) => binding);
  const { ratelimits = [], services = [], queues = { producers: [], consumers: [] } } = config;
  return {
    name: config.name,
    modules: [{ type: "ESModule", path: "bundle.js", contents: outputFiles[0].text }],
    compatibilityDate: config.compatibility_date,
    compatibilityFlags: config.compatibility_flags,
    bindings: config.vars,
    kvNamespaces: names(config.kv_namespaces),
    d1Databases: names(config.d1_databases),
    r2Buckets: names(config.r2_buckets),
    assets: config.assets && { ...config.assets, routerConfig: { has_user_worker: true } },
    serviceBindings: Object.fromEntries(services.map(({ binding, service }) => [binding, service])),
    ratelimits: Object.fromEntries(ratelimits.map(({ name, ...settings }) => [name, settings])),
    versionMetadata: config.version_metadata?.binding,
    queueProducers: Object.fromEntries(queues.producers.map(({ binding, queue }) => [binding, queue])),
    queueConsumers: Object.fromEntries(queues.consumers.map(({ queue }) => [queue, { maxBatchTimeout: 0 }])),
  };
}
