// workerd's configuration: src/workerd/server/workerd.capnp in its repository.
//
// It is made at each start, since it has the variables and secrets, which are not in the image.

import { requiresTls } from "../hyperdrive.js";
import { Embedded, toCapnp } from "./capnp.js";
import { compatibility } from "./compatibility.js";
import { BINDING_HEADER } from "./text.js";

/** @typedef {import("./types.js").AdapterConfig} AdapterConfig */
/** @typedef {import("./types.js").Launch} Launch */

/**
 * The place of one workerd process.
 * @typedef {object} Network
 * @property {string} sidecar The sidecar's address, as workerd reaches it.
 * @property {string} token The sidecar gets it with each request.
 * @property {string} http The address for visitors.
 * @property {string} control The address for the sidecar's calls.
 * @property {string[]} members The applications that workerd reaches only through the sidecar.
 * @property {boolean} allowsLocalhost Whether the application may call localhost. In a pod, the sidecar is there.
 * @property {number} memoryMb The limit of the application's isolate, or 0.
 * @property {{ address: string, key: string, bucket: string }} [cluster] Only with Durable Objects or Workflows.
 */

/** The modules of Naru's own Worker, the first of which is its main one. */
const FRONT_MODULES = ["workerd/front.js", "workerd/text.js", "assets.js", "fetcher.js", "handler.js", "host.js", "queue.js"];
/** The application's main module, and the one that it loads first, if the application has `members` to call. */
const MEMBER_MODULES = [
  { name: "main.js", esModule: 'import "./members.js"; export * from "./bundle.js"; export { default } from "./bundle.js";' },
  { name: "members.js", esModule: new Embedded("naru/workerd/members.js") },
];
const MEMBERS_SERVICE = { name: "front", entrypoint: "members" };
const OWN_DATE = "2026-01-01";
/** Link-local ranges, and the other addresses at which clouds hand out the credentials of a host. */
const METADATA_ADDRESSES = [
  "169.254.0.0/16",
  "fe80::/10",
  "fd00:ec2::/48",
  "fd20:ce::/48",
  "100.100.100.200/32",
  "168.63.129.16/32",
];
/**
 * Calls of an object fail if a stopping replica has not handed it over within half of this time. That half must be below the
 * 10 seconds that a pod still has after the longest wait for its clients.
 */
const STOP_TIMEOUT_MS = 16_000;
const PRESERVED_ERRORS = "workflows_preserve_non_retryable_error_message";

/**
 * @param {AdapterConfig} config
 * @param {Record<string, unknown>} env The result of `createEnv`.
 * @param {Launch} launch
 * @param {Network} network
 * @returns {string}
 */
export function configure(config, env, launch, network) {
  const application = applicationWorker(config, env, launch, network);
  const stores = config.bindings.filter(({ kind }) => kind === "d1");
  const allow = network.allowsLocalhost ? ["network", "local"] : ["network"];
  const services = [
    { name: "application", worker: application },
    { name: "front", worker: frontWorker(launch, network) },
    { name: "sidecar", external: sidecarServer(network, []) },
    ...stores.map(({ name }) => storeService(name, network)),
    { name: "internet", network: { allow, deny: METADATA_ADDRESSES, tlsOptions: { trustBrowserCas: true } } },
    { name: "cache", cache: { path: launch.cacheDir } },
    launch.assets && {
      name: "assets",
      assets: { path: launch.assets.path, config: JSON.stringify(launch.assets.config), userWorker: "application" },
    },
    config.bindings.some(({ rate }) => rate) && { name: "rate-limits", worker: bundledWorker("ratelimit.js") },
    config.workerd.workflows.length > 0 && { name: "workflows", worker: workflowsWorker(config, application) },
    network.cluster && { name: "objects", disk: { path: launch.objectsDir, writable: true } },
    network.cluster && { name: "peer", external: { address: network.cluster.address, http: {} } },
  ];
  const whole = {
    services: services.filter(Boolean),
    sockets: [
      { name: "http", address: network.http, http: {}, service: "front" },
      { name: "control", address: network.control, http: {}, service: { name: "front", entrypoint: "control" } },
    ],
    extensions: [{ modules: ["d1-fetcher", "hyperdrive"].map(extensionModule) }],
    cluster: network.cluster && { ...network.cluster, bucketOptions: bucketOptions(network), stopTimeoutMs: STOP_TIMEOUT_MS },
  };
  return `using Workerd = import "/workerd/workerd.capnp";\nconst config :Workerd.Config = ${toCapnp(whole)};\n`;
}

/**
 * @param {string} name Of a module in this directory that makes a binding.
 * @returns {object}
 */
function extensionModule(name) {
  return { name: `naru:${name}`, internal: true, esModule: new Embedded(`naru/workerd/${name}.js`) };
}

/**
 * With an endpoint and keys, workerd asks no metadata service. The sidecar checks no signature.
 * @param {Network} network
 * @returns {string[]}
 */
function bucketOptions({ sidecar, token }) {
  return [`aws_endpoint=http://${sidecar}`, "aws_region=naru", `aws_access_key_id=${token}`, "aws_secret_access_key=naru"];
}

/**
 * @param {AdapterConfig} config
 * @param {Record<string, unknown>} env
 * @param {Launch} launch
 * @param {Network} network
 */
function applicationWorker(config, env, launch, network) {
  const { classes, workflows } = config.workerd;
  const hasMembers = network.members.length > 0;
  const own = { __naruMembers: { service: MEMBERS_SERVICE }, __naruMemberNames: { json: JSON.stringify(network.members) } };
  const all = { ...bindings(config, env, launch), ...(hasMembers && own) };
  return {
    modules: [
      ...(hasMembers ? MEMBER_MODULES : []),
      { name: "bundle.js", esModule: new Embedded("bundle.js") },
      ...launch.wasmModules.map((name) => ({ name, wasm: new Embedded(name) })),
    ],
    ...compatibility(config, launch.newestDate),
    bindings: Object.entries(all).map(([name, binding]) => ({ name, ...binding })),
    cacheApiOutbound: "cache",
    tails: [{ name: "front", entrypoint: "exceptions" }],
    limits: { memoryMb: network.memoryMb },
    durableObjectNamespaces: classes.map(({ name, key, hasSql }) => ({ className: name, uniqueKey: key, enableSql: hasSql })),
    durableObjectStorage: network.cluster && { localDisk: "objects" },
    workflowsEngine: workflows.length === 0 ? undefined : workflowsEngine(config),
  };
}

/**
 * @param {AdapterConfig} config
 * @param {Record<string, unknown>} env
 * @param {Launch} launch
 * @returns {Record<string, object>} By name.
 */
function bindings({ bindings: declared, workerd }, env, launch) {
  /** @type {Map<string, object>} */
  const all = new Map();
  for (const [name, value] of Object.entries(env)) {
    const binding = declared.find((candidate) => candidate.name === name && candidate.kind !== "waived");
    if (typeof value === "string") all.set(name, { text: value });
    else all.set(name, (binding && resource(binding, value, launch)) ?? { json: JSON.stringify(value) });
  }
  for (const [name, className] of Object.entries(workerd.objectBindings)) all.set(name, { durableObjectNamespace: className });
  for (const [name, workflow] of Object.entries(workerd.workflowBindings))
    all.set(name, wrapped("cloudflare-internal:workflows-api", { name: "fetcher", service: workflowService(workflow) }));
  for (const [name, entrypoint] of Object.entries(workerd.entrypointBindings))
    all.set(name, { service: { name: "application", entrypoint } });
  return Object.fromEntries(all);
}

/**
 * @param {import("./types.js").Binding} binding
 * @param {unknown} value Its value in the interpreter.
 * @param {Launch} launch
 * @returns {object | undefined} Nothing for a binding that is plain data.
 */
function resource({ name, kind, target, rate }, value, launch) {
  switch (kind) {
    case "assets":
      return { service: launch.assets ? { name: "assets", entrypoint: "AssetWorker" } : entrypoint("front", "noAssets", {}) };
    case "d1":
      return wrapped("cloudflare-internal:d1-api", {
        name: "fetcher",
        ...wrapped("naru:d1-fetcher", { name: "sidecar", service: `store:${name}` }),
      });
    case "hyperdrive":
      return wrapped("naru:hyperdrive", { name: "database", json: JSON.stringify(withTlsRule(value)) });
    case "kv":
      return { kvNamespace: entrypoint("front", "store", { name }) };
    case "queue":
      return { queue: entrypoint("front", "store", { name }) };
    case "r2":
      return { r2Bucket: entrypoint("front", "store", { name }) };
    case "ratelimit":
      return { service: entrypoint("rate-limits", "RateLimit", { namespace: target, ...rate }) };
    case "service":
      return { service: target ? entrypoint("front", "service", { name, target }) : router(launch) };
    default:
      return undefined;
  }
}

/**
 * @param {Launch} launch
 * @returns {string} The service that gets the application's requests first.
 */
function router({ assets }) {
  return assets ? "assets" : "application";
}

/**
 * @param {any} database A Hyperdrive binding.
 * @returns {object}
 */
function withTlsRule(database) {
  return { ...database, requiresTls: requiresTls(database.connectionString) };
}

/**
 * @param {Launch} launch
 * @param {Network} network
 * @returns {object}
 */
function frontWorker(launch, network) {
  return {
    modules: [
      ...FRONT_MODULES.map((name) => ({ name, esModule: new Embedded(`naru/${name}`) })),
      { name: "config.json", json: new Embedded("naru/config.json") },
    ],
    globalOutbound: network.members.length > 0 ? MEMBERS_SERVICE : undefined,
    compatibilityDate: OWN_DATE,
    compatibilityFlags: ["service_binding_extra_handlers", "enable_request_signal", "request_signal_passthrough"],
    bindings: [
      { name: "APPLICATION", service: "application" },
      { name: "PENDING", service: { name: "application", entrypoint: "__naruPending" } },
      { name: "ROUTER", service: router(launch) },
      { name: "SIDECAR", service: "sidecar" },
      ...(network.cluster ? [{ name: "PEER", service: "peer" }] : []),
    ],
  };
}

/**
 * @param {string} name The binding's.
 * @param {Network} network
 * @returns {object}
 */
function storeService(name, network) {
  return { name: `store:${name}`, external: sidecarServer(network, [{ name: BINDING_HEADER, value: encodeURIComponent(name) }]) };
}

/**
 * @param {Network} network
 * @param {{ name: string, value: string }[]} headers
 * @returns {object}
 */
function sidecarServer({ sidecar, token }, headers) {
  return { address: sidecar, http: { injectRequestHeaders: [...headers, { name: "authorization", value: token }] } };
}

/**
 * @param {AdapterConfig} config
 * @returns {object}
 */
function workflowsEngine({ workerd }) {
  return {
    actorClass: { name: "workflows", entrypoint: "Engine" },
    workflows: workerd.workflows.map(({ name, className }) => ({ className, name, bindingService: workflowService(name) })),
  };
}

/**
 * The header of src/workerd/server/workflows/workflows.js in workerd's repository describes these bindings.
 * @param {AdapterConfig} config
 * @param {{ compatibilityDate: string, compatibilityFlags: string[] }} application
 * @returns {object}
 */
function workflowsWorker({ workerd: { workflows } }, { compatibilityDate: date, compatibilityFlags: flags }) {
  const isDefault = date >= "2026-05-14" && !flags.includes("workflows_replace_non_retryable_error_message");
  const instances = workflows.map(({ name }) => ({
    name: `workflow:${name}`,
    durableObjectNamespace: { className: `miniflare-workflows-${name}`, serviceName: "application" },
  }));
  const settings = Object.fromEntries(workflows.map((workflow) => [workflow.name, workflow.settings]));
  return {
    ...bundledWorker("workflows.js"),
    compatibilityFlags: isDefault || flags.includes(PRESERVED_ERRORS) ? [PRESERVED_ERRORS] : [],
    durableObjectStorage: { localDisk: "objects" },
    bindings: [...instances, { name: "WORKFLOWS", json: JSON.stringify(settings) }],
  };
}

/**
 * @param {string} name
 * @returns {object}
 */
function workflowService(name) {
  return entrypoint("workflows", "WorkflowBinding", { workflow: name });
}

/**
 * @param {string} name One of the modules that come with workerd.
 * @returns {object}
 */
function bundledWorker(name) {
  return { modules: [{ name, bundled: `/workerd/${name}` }], compatibilityDate: OWN_DATE };
}

/**
 * @param {string} service
 * @param {string} name
 * @param {object} props
 * @returns {object}
 */
function entrypoint(service, name, props) {
  return { name: service, entrypoint: name, props: { json: JSON.stringify(props) } };
}

/**
 * @param {string} moduleName
 * @param {object} inner
 * @returns {object}
 */
function wrapped(moduleName, inner) {
  return { wrapped: { moduleName, innerBindings: [inner] } };
}
