// The binding for rate limits. Miniflare lacks the option `delta`, which interpreters/workers/test covers.

import { each } from "../support.js";

const currentMinute = () => Math.floor(Date.now() / 60_000);

/**
 * Makes these calls with a new key, all within one of the fixed windows.
 * @param {[any, { key?: string, limit?: number }?][]} calls Each has a binding, and options whose `key` is added to the new one.
 * @returns {Promise<unknown[]>}
 */
async function inOneWindow(calls) {
  const [minute, prefix, results] = [currentMinute(), crypto.randomUUID(), []];
  for (const [binding, options] of calls) results.push(await binding.limit({ ...options, key: prefix + (options?.key ?? "") }));
  return currentMinute() === minute ? results : inOneWindow(calls);
}

/** @type {Record<string, (context: { env: Record<string, any> }) => Promise<unknown>>} */
export const probes = {
  keys: ({ env: { LIMITER } }) => inOneWindow(["a", "a", "김", "a", "김", "김"].map((key) => [LIMITER, { key }])),

  namespaces: ({ env: { LIMITER, WIDER_LIMITER, OTHER_LIMITER } }) =>
    inOneWindow([[LIMITER], [WIDER_LIMITER], [LIMITER], [OTHER_LIMITER], [WIDER_LIMITER], [WIDER_LIMITER], [OTHER_LIMITER]]),

  ownLimit: ({ env: { LIMITER } }) => inOneWindow([0, -1, 1, 1, 1.5, 2, 1e12].map((limit) => [LIMITER, { limit }])),

  options: ({ env: { LIMITER } }) =>
    each(
      [{}, { period: 10 }, undefined, null, "a", { key: 1 }, { key: null }, { limit: "1" }, { period: 30 }, { unknown: 1 }],
      async (options) => typeof (await LIMITER.limit(options)).success,
    ),
};
