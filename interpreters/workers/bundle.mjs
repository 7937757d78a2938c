// Runs esbuild with wrangler's `rules`, which its command line cannot express. It is no part of the bundle.
//
// Arguments: the interpreter's directory, which has esbuild; the engine; the rules as JSON; flags as for esbuild's command line.
// If the bundling fails, the diagnostics go to stderr, and one sentence with the next step goes to stdout. If only the interpreter
// lacks something, stdout has NEEDS_WORKERD and a clause that can follow "because".

import { createHash } from "node:crypto";
import { copyFile, readFile } from "node:fs/promises";
import { builtinModules, createRequire } from "node:module";
import { dirname, join, relative } from "node:path";

const LISTS = ["conditions", "external", "inject"];
const DEFAULT_RULES = [
  { type: "Text", globs: ["**/*.html", "**/*.sql", "**/*.txt"] },
  { type: "Data", globs: ["**/*.bin"] },
  { type: "CompiledWasm", globs: ["**/*.wasm", "**/*.wasm?module"] },
];
/** An application whose bindings are waived still imports these. */
const BINDING_MODULES = {
  "cloudflare:email": "export class EmailMessage {}",
  "cloudflare:workflows": "export class NonRetryableError extends Error {}",
};
/** Stands for workerd's `cloudflare:workers`, so that a stopping pod waits for the work of its `waitUntil`, too. */
const COUNTING_MODULE = `export * from "cloudflare:workers";
import { waitUntil as original } from "cloudflare:workers";
import { counted } from "./workerd/pending.js";
export const waitUntil = (work) => original(counted(work));`;
const NEEDS_WORKERD = "workerd: ";
/** The directory with this file, and the adapter's modules. */
const adapter = import.meta.dirname;

/** For each type of rule, esbuild's result for a file. The types for JavaScript need no loader. */
const LOADERS = {
  Text: async (path) => ({ contents: await readFile(path), loader: "text" }),
  Data: async (path) => ({
    contents: `export default new Uint8Array(require("node:buffer").Buffer.from("${await readFile(path, "base64")}", "base64")).buffer`,
    resolveDir: process.cwd(),
  }),
  CompiledWasm: (path) => refuse(`${NEEDS_WORKERD}it imports the WebAssembly module ${relative(".", path)}`),
};

const [interpreter, engine, rules, ...flags] = process.argv.slice(2);
const isWorkerd = engine === "workerd";
const config = JSON.parse(await readFile(join(adapter, "config.json"), "utf8"));
const esbuild = createRequire(join(interpreter, "package.json"))("esbuild");
try {
  const options = { ...toOptions(flags), logLevel: "silent", metafile: isWorkerd, plugins: [{ name: "naru", setup }] };
  const { metafile, warnings } = await esbuild.build(options);
  await print(warnings, "warning");
  if (metafile) checkExports(Object.values(metafile.outputs)[0].exports);
} catch (error) {
  if (!error.errors?.length) throw error;
  const reasons = error.errors.toSorted((a, b) => !a.pluginName - !b.pluginName).map(explain);
  const need = reasons.find((reason) => reason.startsWith(NEEDS_WORKERD));
  if (!need) await print(error.errors, "error");
  console.log(need ?? reasons[0]);
}

async function print(messages, kind) {
  const texts = await esbuild.formatMessages(messages, { kind, color: process.stderr.isTTY });
  process.stderr.write(texts.join(""));
}

/** workerd would start without a class that the wrangler file names, and fail when that is used. */
function checkExports(exported) {
  const { classes, workflows, entrypointBindings } = config.workerd;
  const lost = classes.find(({ name }) => !exported.includes(name));
  const others = [...workflows.map(({ className }) => className), ...Object.values(entrypointBindings)];
  const other = others.find((name) => !exported.includes(name));
  if (lost) {
    console.log(
      `the entry does not export the class ${lost.name}, whose Durable Objects would be lost: export it, or add a migration ` +
        "with `renamed_classes` or `deleted_classes` to the wrangler file",
    );
  } else if (other) {
    console.log(`the entry does not export the class ${other}, which the wrangler file names: export it`);
  }
}

/** Leaves the built-in modules to workerd, which has them only for `import`. */
function leaveBuiltIns(build) {
  build.onResolve({ filter: /^\.\/module\.js$/ }, ({ importer }) =>
    isAdapter(importer) ? { path: "cloudflare:workers", external: true } : undefined,
  );
  build.onResolve({ filter: /^cloudflare:workers$/ }, ({ path, namespace }) =>
    namespace === "counting" ? undefined : { path, namespace: "counting" },
  );
  build.onLoad({ filter: /./, namespace: "counting" }, () => ({ contents: COUNTING_MODULE, resolveDir: adapter }));
  build.onResolve({ filter: new RegExp(`^((cloudflare|node):.*|${builtinModules.join("|")})$`) }, ({ path, kind }) => ({
    path: path.includes(":") ? path : `node:${path}`,
    ...(kind === "require-call" ? { namespace: "required" } : { external: true }),
  }));
  build.onLoad({ filter: /./, namespace: "required" }, ({ path }) => ({
    contents: `import * as all from ${JSON.stringify(path)}; module.exports = all.default ?? all;`,
  }));
}

/** Puts a WebAssembly module beside the bundle, where workerd compiles it. */
async function copyModule(path, { outfile }) {
  const name = `${createHash("sha256").update(await readFile(path)).digest("hex").slice(0, 16)}.wasm`;
  await copyFile(path, join(dirname(outfile), name));
  return { path: `./${name}`, external: true };
}

function setup(build) {
  if (isWorkerd) leaveBuiltIns(build);
  build.onResolve({ filter: /^naru:(build|handlers)$/ }, ({ path }) => ({ path, namespace: "generated" }));
  build.onLoad({ filter: /./, namespace: "generated" }, async ({ path }) => ({
    contents: await (path === "naru:build" ? buildModule() : handlersModule(build.initialOptions)),
    resolveDir: adapter,
  }));
  build.onResolve({ filter: /^cloudflare:/ }, ({ path }) => BINDING_MODULES[path] && { path, namespace: "binding" });
  build.onLoad({ filter: /./, namespace: "binding" }, ({ path }) => ({ contents: BINDING_MODULES[path] }));
  for (const { type, globs } of [...JSON.parse(rules), ...DEFAULT_RULES]) {
    if (type === "CommonJS") continue;
    // As in wrangler, a pattern applies to the path as it is imported, and `*` also matches a slash.
    const patterns = globs.map((glob) => glob.replace(/[.+?^${}()|[\]\\]/g, "\\$&").replace(/\*+/g, ".*"));
    const filter = new RegExp(`^(${patterns.join("|")})$`);
    build.onResolve({ filter }, async ({ path, kind, importer, resolveDir, pluginData }) => {
      if (pluginData || kind === "entry-point" || isAdapter(importer)) return;
      if (type === "ESModule" && (importer.includes("/node_modules/") || importer.startsWith(interpreter))) return;
      const found = await build.resolve(path, { kind, resolveDir, pluginData: type });
      if (found.errors.length > 0) return;
      // Like workerd, run each module of a build's output, whatever the project's `sideEffects` says about its sources.
      // TypeScript and JSX are left to esbuild, which applies no tsconfig.json to a path from a plugin.
      if (type === "ESModule") return /\.m?js$/.test(found.path) ? { path: found.path, sideEffects: true } : undefined;
      if (type === "CompiledWasm" && isWorkerd) return copyModule(found.path, build.initialOptions);
      return { path: found.path, suffix: `?${type}`, pluginData: type };
    });
  }
  build.onLoad({ filter: /./ }, ({ path, pluginData }) => LOADERS[pluginData]?.(path));
}

/** The time is only for `version_metadata`: without it, the same sources must give the same image. */
function buildModule() {
  const hasVersion = config.bindings.some(({ kind }) => kind === "version");
  return `export const buildTime = "${hasVersion ? new Date().toISOString() : ""}";`;
}

/** As in wrangler, an entry without a default export is taken to call `addEventListener`. */
async function handlersModule({ alias }) {
  const options = { entryPoints: [alias["naru:application"]], format: "esm", metafile: true, write: false };
  // The bundling itself reports the entry's errors.
  const parsed = await esbuild.build({ ...options, logLevel: "silent" }).catch(() => undefined);
  const hasDefault = !parsed || Object.values(parsed.metafile.outputs)[0].exports.includes("default");
  if (hasDefault) return 'export { default } from "naru:application";';
  // esbuild would drop an unused import if the package declares that it has no side effects.
  return 'export { default } from "./listeners.js"; import * as entry from "naru:application"; Object.keys(entry);';
}

function isAdapter(path) {
  return path.startsWith(adapter);
}

function refuse(text) {
  return { errors: [{ text }] };
}

function explain({ text, pluginName }) {
  if (pluginName) return text;
  const [, module] = /^Could not resolve "(.*?)"/.exec(text) ?? [];
  if (/^(cloudflare|node):/.test(module)) return `${NEEDS_WORKERD}it imports ${module}`;
  const [, name] = /^No matching export in ".*\/adapter\/module\.js" for import "(.*?)"/.exec(text) ?? [];
  if (name) return `${NEEDS_WORKERD}it imports ${name} from cloudflare:workers`;
  if (module)
    return `cannot find the module ${module}: install it, or name the command that builds it as \`command\` under [build] in naru.toml`;
  if (text.startsWith("No loader")) return `${text}: give it the type Text or Data in \`rules\` of a wrangler file`;
  return `esbuild failed (${text}): fix the errors above`;
}

/** Converts `--name`, `--name=value`, `--name:item`, `--name:key=value` and paths to the options of esbuild's API. */
function toOptions(flags) {
  const options = { entryPoints: flags.filter((flag) => !flag.startsWith("--")) };
  const parse = (value) => (["true", "false"].includes(value) ? value === "true" : value);
  for (const flag of flags) {
    const [, dashed, key, value = "true"] = /^--([\w-]+)(?::([^=]*))?(?:=(.*))?$/s.exec(flag) ?? [];
    if (!dashed) continue;
    const name = dashed.replace(/-(.)/g, (_, letter) => letter.toUpperCase());
    if (LISTS.includes(name)) options[name] = [...(options[name] ?? []), ...(key ? [key] : value.split(","))];
    else if (key) options[name] = { ...options[name], [key]: name === "supported" ? parse(value) : value };
    else options[name] = parse(value);
  }
  return options;
}
