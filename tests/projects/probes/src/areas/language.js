// The engine and the bundler.

import { attempt, each } from "../support.js";

class NotFound extends Error {
  static of = (subject) => new NotFound(subject);
}

const nested = (depth) => "[".repeat(depth) + "]".repeat(depth);

export const probes = {
  className: () => NotFound.of("page").constructor.name,
  stack() {
    const captured = new RangeError("b");
    Error.captureStackTrace(captured);
    return [new TypeError("a"), captured].map(({ stack }) => stack.split(" at ")[0]);
  },
  unicode: () => [
    "é".normalize("NFD"),
    /\p{Script=Hangul}/u.test("한"),
    "ßİ".toUpperCase(),
    "ΑΣ".toLowerCase(),
    JSON.stringify("\ud83d"),
  ],
  numbers: () => [(1.005).toFixed(2), (2.5).toFixed(), `${1e21}`, (0.5).toString(36), 2n ** 70n, parseFloat("1e-7x")],
  dates: () =>
    each(
      [
        "2024-02-29",
        "2024-02-30",
        "2024-01-02 03:04:05",
        "2024-01-02 03:04:05.123456+09",
        "2024-01-02T03:04:05+0900",
        "Tue, 02 Jan 2024 03:04:05 GMT",
        "Tuesday, 02-Jan-24 03:04:05 GMT",
        "January 2, 2024 3:04 PM",
        "1/2/2024",
        "2024/1/2",
        "2024-1-2",
        "2024-13-01",
        "",
        "none",
      ],
      Date.parse,
    ),
  dateTexts: () =>
    each(["toString", "toUTCString", "toDateString", "toTimeString", "toJSON"], (method) => new Date(0)[method]()),
  recentAdditions: () => [
    Object.groupBy([1, 2], (n) => n % 2),
    new Set([1]).union(new Set([2])),
    [1, 2].values().drop(1).toArray(),
    RegExp.escape("a.b"),
    new WeakRef(Math).deref() === Math,
  ],
  nestedJson: () => JSON.stringify(JSON.parse(nested(1000))).length,
  /** Any client can send these. They may throw, but must not trap. */
  async hostileNesting() {
    let list = [];
    for (let depth = 0; depth < 20_000; depth++) list = [list];
    await each([
      () => JSON.parse("[".repeat(1e5)),
      () => JSON.parse('{"a":'.repeat(1e5)),
      () => JSON.parse(nested(4000), (_, value) => value),
      () => JSON.stringify(list),
      () => list.flat(Infinity),
      () => structuredClone(list),
      () => new RegExp("(?:".repeat(1e5)),
    ]);
    return "survived";
  },
  recursion() {
    const descend = (depth) => (depth ? 1 + descend(depth - 1) : 0);
    return each([500, 3000], descend);
  },
  dynamicCode: () => attempt(() => new Function("return 1")()),
};
