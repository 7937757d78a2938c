// The `node:` modules, apart from `crypto`, `net` and `tls`.

import assert from "node:assert";
import { AsyncLocalStorage, AsyncResource } from "node:async_hooks";
import buffer from "node:buffer";
import diagnostics from "node:diagnostics_channel";
import events, { EventEmitter } from "node:events";
import fs from "node:fs";
import http from "node:http";
import module from "node:module";
import os from "node:os";
import path from "node:path";
import querystring from "node:querystring";
import stream, { Duplex, PassThrough, Readable, Transform, Writable } from "node:stream";
import consumers from "node:stream/consumers";
import { finished, pipeline } from "node:stream/promises";
import { StringDecoder } from "node:string_decoder";
import timers from "node:timers/promises";
import tty from "node:tty";
import url from "node:url";
import util from "node:util";
import zlib from "node:zlib";
import { attempt, each, eachUncoded, methodProbes, pick, sleep, streamOf } from "../support.js";

const singly = (...values) => values.map((value) => [value]);
const forAll = (names, lists) => Object.fromEntries(names.split(" ").map((name) => [name, lists]));

const PATHS = singly("", ".", "/", "//a//b/", "../a/./b/..", "a.tar.gz", ".a", "a.", "/é/\0.\ud83d", "a\\b", null);
const PAIRS = [
  [1, 1],
  [1, "1"],
  [NaN, NaN],
  [0, -0],
  [null, undefined],
  [{}, {}],
];
const VALUES = [
  null,
  1,
  "a",
  Object(1),
  Object("a"),
  Object(1n),
  [],
  {},
  new Date(0),
  /a/,
  new Map([[1, { a: 2 }]]),
  new Set([1]),
  new WeakMap(),
  new ArrayBuffer(1),
  new DataView(new ArrayBuffer(1)),
  Buffer.from("a"),
  Float32Array.of(1),
  function* named() {},
];
const NUMBERS = "Int UInt Int16 UInt16 Int32 Uint32 BigInt64 BigUInt64 Float Double"
  .split(" ")
  .flatMap((type) => [`${type}BE`, `${type}LE`])
  .concat("Int8", "UInt8");
const ZLIB_PAIRS = [
  ["gzip", "gunzip"],
  ["deflate", "inflate"],
  ["deflateRaw", "inflateRaw"],
  ["gzip", "unzip"],
  ["deflate", "unzip"],
];

const storage = new AsyncLocalStorage();
// oxlint-disable-next-line no-thenable -- Query builders are such objects.
const thenable = { then: (resolve) => resolve(storage.getStore()) };
const sample = () => Buffer.from("80ff0102616263fe", "hex");
const methodsOf = (owner, pattern) =>
  Object.keys(owner)
    .filter((name) => pattern.test(name))
    .sort();

export const probes = {
  ...methodProbes("assert", () => assert, {
    ...forAll("strictEqual notStrictEqual", PAIRS),
    ...forAll("equal notEqual", [
      [1, 1],
      [1, 2],
      [NaN, NaN],
    ]),
    ok: singly(0, "a"),
    fail: [[], [new RangeError()]],
  }),
  "assert.loose": () => attempt(() => assert.equal(1, "1")),

  "async_hooks.await"() {
    const read = async () => {
      await sleep(1);
      await undefined;
      return storage.getStore();
    };
    return Promise.all([storage.run(1, read), storage.run(2, read), read(), storage.run(3, () => storage.exit(read))]);
  },
  "async_hooks.thenable": () =>
    each(
      [
        async () => await thenable,
        async () => thenable,
        () => Promise.all([thenable, 1]),
        () => sleep(1).then(() => thenable),
        async () =>
          (
            await (async function* () {
              yield await thenable;
            })().next()
          ).value,
      ],
      (call) => storage.run("kim", call),
    ),
  "async_hooks.callbacks": () =>
    each(
      [setTimeout, setImmediate, queueMicrotask, process.nextTick, (callback) => zlib.gzip("a", callback)],
      (later) => new Promise((resolve) => storage.run(1, () => later(() => resolve(storage.getStore())))),
    ),
  "async_hooks.bind": () =>
    each(
      [
        (read) => AsyncLocalStorage.bind(read),
        (read) => AsyncResource.bind(read),
        (read) => new AsyncResource("a").bind(read),
        (read) => AsyncLocalStorage.snapshot().bind(null, read),
      ],
      (bind) => {
        const read = () => storage.getStore();
        return [storage.run(2, storage.run(1, bind, read)), storage.run(2, bind(read))];
      },
    ),
  "async_hooks.options": () => new AsyncLocalStorage({ defaultValue: 1 }).getStore(),
  "async_hooks.webStream": () =>
    storage.run(1, () =>
      ReadableStream.from([0])
        .pipeThrough(new TransformStream({ transform: (_, out) => out.enqueue(storage.getStore()) }))
        .getReader()
        .read(),
    ),

  ...methodProbes("Buffer", () => Buffer, {
    from: [
      [[1, 256, -1, "a"]],
      [Uint16Array.of(257)],
      [new ArrayBuffer(4), 1, 2],
      [new ArrayBuffer(1), 2],
      [{ type: "Buffer", data: [1] }],
      ["é\ud83d", "utf16le"],
      ["é한", "ascii"],
      ["a", "none"],
      [1],
      [null],
    ],
    alloc: [[2], [3, "é"], [2, "YQ", "base64url"], [-1], ["1"]],
    byteLength: [["é\ud83d"], ["a", "ucs2"], [new ArrayBuffer(2)], [1]],
    concat: [[[]], [[sample(), Uint8Array.of(1)]], [[sample()], 2], [[sample()], 10], [["a"]]],
    compare: [
      [sample(), Uint8Array.of(1)],
      [sample(), "a"],
    ],
    isBuffer: singly(sample(), new Uint8Array(), null, { _isBuffer: true }),
    isEncoding: singly("UTF-8", "base64url", "", null),
  }),
  ...methodProbes("buffer", sample, {
    ...forAll("indexOf lastIndexOf includes", [
      ["b"],
      [255],
      [""],
      ["a", -2],
      [Uint8Array.of(1, 2)],
      ["62", "hex"],
      [{}],
    ]),
    ...forAll("slice subarray", [[], [-2], [3, 1], [NaN, 99]]),
    ...forAll("swap16 swap32 swap64 toJSON", [[]]),
    ...forAll("equals compare", singly(sample(), Uint8Array.from(sample()), "a")),
    toString: [["ascii"], ["utf16le", 1], ["utf8", -1, 99], ["none"]],
    write: [
      ["é", 7],
      ["abc", 1, 2],
      ["a", "utf16le"],
      ["a", 9],
    ],
    fill: [["ab", 1, 6], [257], [""], [Uint8Array.of(1, 2)], [1, -1]],
    copy: [[Buffer.alloc(3)], [new Uint8Array(9), 2, 4], [Buffer.alloc(1), -1]],
  }),
  "buffer.readNumbers": () =>
    each(
      NUMBERS.map((type) => `read${type}`),
      (name) =>
        eachUncoded([0, 8, -1], (offset) => [name, sample()[name](offset, /nt[BL]E/.test(name) ? 3 : undefined)]),
    ),
  "buffer.writeNumbers": () =>
    each(
      NUMBERS.map((type) => `write${type}`),
      (name) =>
        eachUncoded([1, -1, 2 ** 40], (value) => {
          const bytes = sample();
          return [
            name,
            bytes[name](name.includes("Big") ? BigInt(value) : value, 0, /nt[BL]E/.test(name) ? 3 : undefined),
            bytes,
          ];
        }),
    ),
  ...methodProbes(
    "buffer",
    () => buffer,
    forAll("isAscii isUtf8", singly(sample(), Buffer.from("é"), new ArrayBuffer(1))),
  ),

  "diagnostics_channel.publish"() {
    const calls = [];
    const subscriber = (...args) => calls.push(args, storage.getStore());
    diagnostics.subscribe("a", subscriber);
    const channel = diagnostics.channel("a");
    channel.publish({ a: 1 });
    calls.push(diagnostics.hasSubscribers("a"), diagnostics.hasSubscribers("b"));
    diagnostics.unsubscribe("a", subscriber);
    channel.bindStore(storage, (message) => message + 1);
    calls.push(channel.runStores(1, () => storage.getStore()));
    channel.unbindStore(storage);
    return [calls, channel.hasSubscribers];
  },
  "diagnostics_channel.tracing": () =>
    each(
      [
        (tracer) => tracer.traceSync((n) => n, {}, globalThis, 1),
        (tracer) => tracer.traceSync(() => assert.fail()),
        (tracer) => tracer.tracePromise(async () => 1),
        (tracer) => tracer.tracePromise(() => Promise.reject("a")),
        (tracer) =>
          new Promise((resolve) => tracer.traceCallback((callback) => callback(null, 1), 0, {}, globalThis, resolve)),
      ],
      async (trace) => {
        const [tracer, calls] = [diagnostics.tracingChannel(crypto.randomUUID()), []];
        tracer.subscribe(
          Object.fromEntries(
            ["start", "end", "asyncStart", "asyncEnd", "error"].map((name) => [
              name,
              ({ result }) => calls.push([name, result]),
            ]),
          ),
        );
        return [await attempt(() => trace(tracer)), calls];
      },
    ),

  "events.order"() {
    const [emitter, calls] = [new EventEmitter(), []];
    emitter.on("newListener", (name) => calls.push(name));
    for (const method of ["on", "once", "prependListener", "prependOnceListener"])
      emitter[method]("__proto__", (n) => calls.push(method + n));
    return [
      emitter.emit("__proto__", 1),
      emitter.emit("__proto__", 2),
      calls,
      emitter.eventNames(),
      emitter.removeAllListeners().eventNames(),
    ];
  },
  ...methodProbes("events", () => new EventEmitter().on("a", sleep), {
    emit: [["b"], ["error", new RangeError()], ["error", "a"]],
    ...forAll("listeners rawListeners listenerCount", singly("a", "b")),
    ...forAll("on off", [["a", 1]]),
    setMaxListeners: [[-1]],
    getMaxListeners: [[]],
  }),
  "events.inherits"() {
    function Legacy() {
      EventEmitter.call(this);
    }
    util.inherits(Legacy, EventEmitter);
    return [
      new Legacy().on("a", () => {}).emit("a"),
      new Readable() instanceof EventEmitter,
      events.EventEmitter === events,
    ];
  },
  "events.promises": () =>
    each(
      [
        (emitter) => events.once(emitter, "a"),
        (emitter) => events.on(emitter, "a").next(),
        (emitter) => events.once(emitter, "b", { signal: AbortSignal.timeout(1) }),
        (emitter) => events.on(emitter, "b", { signal: AbortSignal.timeout(1) }).next(),
      ],
      (wait) => {
        const emitter = new EventEmitter();
        queueMicrotask(() => emitter.emit("a", 1, 2));
        return wait(emitter);
      },
    ),
  "events.captureRejections": () =>
    new Promise((resolve) => {
      new EventEmitter({ captureRejections: true })
        .on("error", resolve)
        .on("a", () => Promise.reject("b"))
        .emit("a");
      setTimeout(resolve, 20);
    }),

  ...methodProbes("module", () => module, { isBuiltin: singly("fs", "node:path/posix", "hono", "constructor") }),
  "module.createRequire": () => module.createRequire("/")("node:path").join("a", "b"),
  "os.values": () => [os.EOL, os.devNull, os.constants.signals.SIGTERM, os.none],
  "os.functions": () =>
    each(
      "availableParallelism cpus endianness freemem getPriority homedir hostname loadavg networkInterfaces release tmpdir totalmem uptime userInfo version".split(
        " ",
      ),
      (name) => os[name](),
    ),
  constants: () => [
    http.STATUS_CODES[404],
    http.METHODS.includes("PATCH"),
    fs.constants.R_OK,
    zlib.constants.Z_BEST_SPEED,
    tty.isatty(1),
    path.sep,
    path.posix.delimiter,
  ],

  ...methodProbes("path", () => path, {
    ...forAll("dirname extname isAbsolute normalize parse toNamespacedPath", PATHS),
    basename: [...PATHS, ["a.js", ".js"], [".js", ".js"]],
    ...forAll("join resolve relative", [
      ["/a/b", "/a/c/"],
      ["/a", "/../.."],
      ["/", "/"],
      ["/a", 1],
    ]),
    format: singly({ dir: "a", base: "b", name: "c" }, { root: "/", name: "a", ext: "js" }, {}, null),
  }),

  "process.env": () => [process.env.GREETING, process.env.NONE],
  "process.getBuiltinModule": () =>
    each(["path", "node:path", "none", "__proto__"], (name) => process.getBuiltinModule(name)?.sep),
  "process.functions": () => [
    process.hrtime(process.hrtime()).length,
    typeof process.hrtime.bigint(),
    typeof process.uptime(),
    process.memoryUsage(),
    process.pid,
    process.listeners("a"),
  ],
  "process.nextTick": () => new Promise((resolve) => process.nextTick((...args) => resolve(args), 1, 2)),
  "process.identity": () => [process.platform, os.arch(), process.versions.node, process.cwd()],

  ...methodProbes("querystring", () => querystring, {
    parse: [["a=1&a=2&b&=c&d=%ff+%&__proto__=é"], ["a:1;b:2", ";", ":"], ["a&b&c", null, null, { maxKeys: 2 }], [null]],
    stringify: [[{ a: [1, "é "], b: null, c: {}, d: NaN, e: 1n, f: [] }], [{ a: 1, b: 2 }, ";", ":"], [null]],
    ...forAll("escape unescape", singly("a b+%41%", "\ud83d", 1)),
  }),

  async "stream.pipeline"() {
    const chunks = [];
    const upper = new Transform({ transform: (chunk, _, callback) => callback(null, `${chunk}`.toUpperCase()) });
    await pipeline(
      Readable.from(["a", "é"]),
      upper,
      new Writable({ write: (chunk, _, callback) => callback(void chunks.push(chunk)) }),
    );
    return chunks;
  },
  "stream.errors": () =>
    each([
      () => finished(new PassThrough().destroy()).catch(({ code }) => code),
      () => finished(new PassThrough().end().end("a")),
      () => new PassThrough().write(1),
      () => new Readable().toArray(),
      () => pipeline(new PassThrough(), new PassThrough(), { signal: AbortSignal.timeout(1) }),
    ]),
  "stream.operators": () =>
    Readable.from([1, 2, 3, 4])
      .drop(1)
      .map(async (n) => n * 2)
      .filter((n) => n > 4)
      .take(1)
      .toArray(),
  "stream.compose": () => consumers.text(stream.compose(new PassThrough(), new PassThrough()).end("a")),
  "stream.web": () =>
    each([
      () => consumers.text(Readable.fromWeb(streamOf("a", "", "é"))),
      () => consumers.text(Readable.fromWeb(new ReadableStream({ pull: () => Promise.reject(new RangeError()) }))),
      () => new Response(Readable.toWeb(new PassThrough().end("a"))).text(),
      () => new Response(streamOf("a", "b").pipeThrough(Duplex.toWeb(new PassThrough()))).text(),
      () => consumers.text(Duplex.fromWeb(new TransformStream()).end("a")),
      () => pipeline(streamOf("a"), new PassThrough(), consumers.text),
    ]),
  "stream.consumers": () =>
    each(["arrayBuffer", "buffer", "bytes", "json", "text"], (name) =>
      consumers[name](Readable.from(['"', Buffer.from('é"')])),
    ),
  string_decoder: () =>
    eachUncoded([undefined, "utf16le", "base64", "base64url", "hex", "latin1", "none"], (encoding) => {
      const decoder = new StringDecoder(encoding);
      return [decoder.write(Buffer.from([0xf0, 0x9f])), decoder.write(Uint8Array.of(0x98, 0x80, 0xe2)), decoder.end()];
    }),

  "timers.promises": () =>
    each([
      () => timers.setTimeout(1, "a"),
      () => timers.setImmediate("a"),
      () => timers.scheduler.wait(1),
      () => timers.setTimeout(1e6, "a", { signal: AbortSignal.timeout(1) }),
      () => timers.setInterval(1, "a").next(),
    ]),

  ...methodProbes("url", () => url, {
    parse: [
      ["http://u:p@A.b:80/c d?e=1#f"],
      ["/a?b=1&b=2", true],
      ["//a/b", false, true],
      ["redis://:p%40@[::1]:1/0"],
      ["http://한국.kr"],
      [1],
    ],
    format: [
      [{ protocol: "http", hostname: "::1", port: 1, pathname: "a#", query: { b: [1, 2] } }],
      [new URL("http://u@a/?b#c")],
      [new URL("http://u@a/?b#c"), { auth: false, search: false, fragment: false }],
    ],
    resolve: [
      ["/a/b", "../c"],
      ["http://a/b", "//c"],
    ],
    ...forAll("domainToASCII domainToUnicode", singly("한국.KR", "xn--3e0b707e.kr", "")),
    fileURLToPath: singly("file:///a%20b", new URL("file:///a"), "file:///%2f", "http://a/"),
    pathToFileURL: singly("/a b#?%", "/a/"),
  }),
  "url.urlToHttpOptions": () =>
    pick(url.urlToHttpOptions(new URL("http://u:%40@[::1]:2/a?b")), "auth hostname port path"),

  ...methodProbes("util", () => util, {
    format: [["%s %d %i %f %j %% %c", 1n, "2", 3.5, "a", { a: 1 }, "b", [1]], ["%s"], [null, -0, Symbol("a")]],
    formatWithOptions: [[{ colors: true }, "%O", 1]],
    inspect: [
      ...singly(...VALUES.filter((value) => !(value instanceof ArrayBuffer || value instanceof DataView))),
      [{ a: { b: { c: 1 } } }, { depth: 0 }],
      [{ [util.inspect.custom]: () => "a" }],
    ],
    stripVTControlCharacters: [["\x1b[1ma"]],
    toUSVString: [["\ud83d"]],
    ...forAll("promisify callbackify", [[1]]),
  }),
  "util.inspectWebClasses": () =>
    [
      new Headers({ a: "needle" }),
      new URL("http://needle"),
      new URLSearchParams("needle"),
      new Request("http://needle"),
      new Response("", { statusText: "needle" }),
      { error: new Error("needle") },
    ].map((value) => util.inspect(value).includes("needle")),
  "util.callbacks": () =>
    each([async () => 1, () => Promise.reject(new RangeError()), () => Promise.reject(null)], (original) =>
      util.promisify(util.callbackify(original))(),
    ),
  "util.types": () =>
    [...VALUES, new Error(), Promise.resolve(), new Map().keys()].map((value) =>
      methodsOf(util.types, /^is(?!Proxy|EventTarget)/).filter((name) => util.types[name](value)),
    ),

  "zlib.roundTrip": () =>
    each(ZLIB_PAIRS, ([pack, unpack]) =>
      each(["", "é", Uint16Array.of(1), new ArrayBuffer(1), 1], (data) =>
        util.promisify(zlib[unpack])(zlib[`${pack}Sync`](data)),
      ),
    ),
  "zlib.options": () =>
    eachUncoded(
      [
        { level: 0 },
        { level: 9, memLevel: 1 },
        { strategy: 2 },
        { windowBits: 9 },
        { dictionary: Buffer.from("xyz") },
        { level: 10 },
        { maxOutputLength: 1 },
      ],
      (options) => {
        const packed = zlib.deflateSync("abc", options);
        return [packed, zlib.inflateSync(packed, options)];
      },
    ),
  "zlib.damaged"() {
    const whole = zlib.gzipSync("a");
    return each(
      [
        [""],
        ["text"],
        [whole.subarray(0, -1)],
        [whole.subarray(0, -1), { finishFlush: 2 }],
        [Buffer.from(whole).fill(0, 13, 17)],
        [Buffer.concat([whole, whole])],
      ],
      (args) => zlib.gunzipSync(...args),
    );
  },
  "zlib.streams": () =>
    each([
      () => pipeline(Readable.from(["a", "é"]), zlib.createGzip(), zlib.createUnzip(), consumers.text),
      () => consumers.text(zlib.createInflate().end("text")),
      async () => {
        const deflate = zlib.createDeflateRaw();
        deflate.write("a");
        await new Promise((resolve) => deflate.flush(2, resolve));
        return deflate.read();
      },
    ]),

  argumentCodes: () => each([() => Buffer.from(1), () => path.join(1), () => new EventEmitter().on("a", 1)]),
  asyncFunctions: () => util.types.isAsyncFunction(async () => {}),
  /** It follows the probes that could change them. */
  intactPrototypes: () => [Object.keys(Object.prototype), Object.keys(Array.prototype)],
  missingFunctions: () =>
    each([
      () => assert.deepStrictEqual({}, {}),
      () => util.isDeepStrictEqual({}, {}),
      () => zlib.brotliCompressSync("").length,
      () => path.win32.join("a"),
    ]),
  fs: () => fs.readdirSync("/tmp"),
  "fs.existsSync": () => fs.existsSync("/none"),
  "http.Agent": () => new http.Agent({ keepAlive: true }).options.keepAlive,
  "http.get": ({ servers }) =>
    new Promise((resolve) => http.get(`${servers.http}/echo`, (response) => resolve(response.statusCode))),
};
