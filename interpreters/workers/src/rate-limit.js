// The binding for rate limits: https://developers.cloudflare.com/workers/runtime-apis/bindings/rate-limit/
//
// The host counts, because a container has several instances. Each replica counts on its own.

import { host } from "./host.js";

const PERIODS = [10, 60];
const MAX_COUNT = 0xffff_ffff;

export class RateLimit {
  #namespace;
  #rate;

  /**
   * @param {string} namespace Bindings with the same one share their counts.
   * @param {{ limit: number, period: number }} rate
   */
  constructor(namespace, rate) {
    this.#namespace = namespace;
    this.#rate = rate;
  }

  /**
   * @param {{ key?: string, limit?: number, period?: number, delta?: number }} options
   * @returns {Promise<{ success: boolean }>}
   */
  async limit(options) {
    if (typeof options !== "object" || options === null) throw new Error("limit needs an object, such as { key }");
    const { key = "", limit = this.#rate.limit, period = this.#rate.period, delta = 1, ...others } = options;
    const [unknown] = Object.keys(others);
    if (unknown) throw new Error(`limit has no option ${unknown}`);
    if (typeof key !== "string") throw new Error("limit: the key must be a string");
    if (typeof limit !== "number") throw new Error("limit: the limit must be a number");
    if (!PERIODS.includes(period)) throw new Error(`limit: the period must be ${PERIODS.join(" or ")}`);
    if (!(delta >= 0 && delta <= MAX_COUNT)) throw new TypeError(`limit: the delta must be from 1 to ${MAX_COUNT}`);
    if (delta < 1) throw new RangeError("limit: the delta must be at least 1");
    const permitted = Math.min(Math.max(Math.ceil(limit), 0), MAX_COUNT) || 0;
    const name = JSON.stringify([this.#namespace, key]);
    return { success: host().rateLimits.admit(name, permitted, period, Math.trunc(delta)) };
  }
}
