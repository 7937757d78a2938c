// Counts the work of `waitUntil` in the application's isolate. workerd would exit without waiting for it.

/** workerd cancels such work after this time, and its promise then never settles. */
const WORK_LIMIT_MS = 30_000;
const POLL_MS = 100;

let count = 0;
let latestEnd = 0;
let isCounting = false;

/**
 * @param {unknown} work
 * @returns {Promise<unknown>} To be used in its place, since each `then` of a query builder runs the query.
 */
export function counted(work) {
  const promise = Promise.resolve(work);
  const finish = () => void count--;
  count++;
  latestEnd = Date.now() + WORK_LIMIT_MS;
  promise.then(finish, finish);
  return promise;
}

/** Any request begins the counting. One for `/drain` gets its response when no work is left. */
export const pending = {
  /**
   * @param {Request} request
   * @param {unknown} _env
   * @param {object} context No other value leads to its prototype.
   * @returns {Promise<Response>}
   */
  async fetch(request, _env, context) {
    if (!isCounting) {
      const prototype = Object.getPrototypeOf(context);
      const { waitUntil } = prototype;
      prototype.waitUntil = function (/** @type {unknown} */ work) {
        waitUntil.call(this, counted(work));
      };
      isCounting = true;
    }
    const waits = request.url.endsWith("/drain");
    while (waits && count > 0 && Date.now() < latestEnd) await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    return new Response(null, { status: 204 });
  },
};
