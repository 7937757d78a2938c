// The web APIs, apart from `fetch` and Web Crypto.

import { attempt, each, eachUncoded, methodProbes, pick, sleep, streamOf } from "../support.js";

const ODD = ["", " a ", "é한😀", "\ud83d", "\ufeffa", "a\0b", "a\r\nb", undefined, null, 1n, {}];
const WELL_FORMED = ODD.filter((value) => value !== "\ud83d");
const URL_PARTS = "href origin protocol username password host hostname port pathname search hash";

const text = (body) => new Response(body).text();
const post = (body, headers) => new Request("http://a/", { method: "POST", body, headers });
const fields = (form) =>
  Promise.all(
    [...form].map(async ([name, value]) => [
      name,
      value instanceof File ? [value.name, value.type, await value.text()] : value,
    ]),
  );
const multipart = async (body) =>
  fields(await post(body, { "content-type": 'multipart/form-data; boundary="b"' }).formData());
const changed = (value, change) => (change(value), value);

export const probes = {
  "Headers.init": () =>
    each(
      [
        undefined,
        null,
        "a",
        { B: 1, a: [1, 2] },
        [
          ["a", 1],
          ["A", 2],
        ],
        [["a"]],
        ["ab"],
        new Map([["a", 1]]),
        [new Set(["a", "b"])],
      ],
      (init) => new Headers(init),
    ),
  "Headers.values": () => each(WELL_FORMED, (value) => new Headers({ a: value }).get("a")),
  "Headers.names": () =>
    each(["get", "has", "delete", "set", "append"], (method) =>
      each(["__proto__", "A", 1], (name) => new Headers({ a: 1 })[method](name, 2)),
    ),
  "Headers.setCookie"() {
    const headers = new Headers([
      ["set-cookie", "a=1"],
      ["Set-Cookie", "b=2"],
      ["z", "1"],
    ]);
    return each([
      () => [...headers.keys(), ...headers.values()],
      () => headers.get("set-cookie"),
      () => headers.getSetCookie(),
      () => headers.getAll("Set-Cookie"),
      () => headers.getAll("z"),
    ]);
  },
  "Headers.invalidNames": () => each(["a b", ":a", "a\n"], (name) => new Headers().set(name, 1)),
  "Headers.oddNames": () => each(["", "é"], (name) => new Headers().set(name, 1)),
  leniency: ({ request }) =>
    each([
      () => request.headers.set("a", "b"),
      () => new Headers().has("a b"),
      () => new Response("", { statusText: "\n" }).ok,
      () => new Response("", { encodeBody: "other" }).ok,
    ]),
  loneSurrogates: () => each([new Response("\ud83d"), new Blob(["\ud83d"])], (body) => body.bytes()),
  "Request.init": () =>
    each(
      [
        undefined,
        null,
        { method: "patch" },
        { method: "a b" },
        { body: "a" },
        { method: "HEAD", body: null },
        { redirect: "manual" },
        { cache: "no-store" },
        { integrity: "" },
        { signal: {} },
        post("a"),
      ],
      (init) =>
        pick(
          new Request("HTTP://A:80/b/../c#d", init),
          "method url headers redirect bodyUsed cache integrity keepalive",
        ),
    ),
  "Request.copy": () =>
    each(
      [
        (from) => from.clone(),
        (from) => new Request(from),
        (from) => new Request("http://b/", from),
        (from) => new Request(from, { method: "PUT", body: "b" }),
        (from) => new Request(from, { headers: { a: 1 } }),
        (from) => new Request(from, { method: "GET", body: null }),
      ],
      async (copy) => {
        const original = post("a");
        const request = copy(original);
        return [request.method, await request.text(), original.bodyUsed];
      },
    ),
  "Request.incoming": ({ request }) => [pick(request, "method redirect bodyUsed"), request.signal.aborted],
  "Response.init": () =>
    each(
      [
        undefined,
        { status: "201", statusText: "é" },
        { status: 199 },
        { status: 600 },
        { status: 101 },
        { status: 204 },
        { status: 404 },
        { webSocket: null },
      ],
      (init) => pick(new Response("a", init), "status statusText ok type url redirected headers webSocket"),
    ),
  "Response.statics": () =>
    each(
      [
        () => Response.json({ a: "\ud83d" }),
        () => Response.json(1n),
        () => Response.json(undefined),
        () => Response.json(null, { status: 400, headers: { "content-type": "a/b" } }),
        () => Response.redirect("http://a/é"),
        () => Response.redirect("/a"),
        () => Response.redirect("http://a", 200),
        () => Response.error(),
      ],
      async (make) => [pick(make(), "status type headers"), await make().text()],
    ),
  "Response.emptyBody": () =>
    each([null, "", new Uint8Array(), new Blob([]), "a"], (body) => new Response(body, { status: 204 }).body),
  "Body.readers": () =>
    each(["text", "bytes", "arrayBuffer", "json"], (method) =>
      each([...WELL_FORMED, Uint8Array.of(34, 255, 34), Uint16Array.of(0x3131), "\ufeff1"], (body) =>
        new Response(body)[method](),
      ),
    ),
  "Body.blob": () =>
    each(["Text/HTML; Charset=UTF-8", "a/b"], async (type) =>
      pick(await post("é", { "content-type": type }).blob(), "size type"),
    ),
  "Body.used": () =>
    each(
      [
        (body) => body.text(),
        (body) => body.body.getReader(),
        (body) => body.body.cancel(),
        (body) => body.body,
        (body) => body.clone().text(),
      ],
      async (use) => {
        const response = new Response("a");
        await use(response);
        return [response.bodyUsed, await attempt(() => response.text())];
      },
    ),
  "Body.chunks": () => each([["a"], [new ArrayBuffer(1)], [null]], (chunks) => text(ReadableStream.from(chunks))),
  "Body.iterable": () =>
    text(
      (async function* () {
        yield Uint8Array.of(97);
      })(),
    ),
  async "Body.byob"() {
    const reader = new Response("abcde").body.getReader({ mode: "byob" });
    return [
      await reader.read(new Uint8Array(1)),
      ...(await each([2, 4, 1], (min) => reader.readAtLeast(min, new Uint8Array(min)))),
    ];
  },
  "Blob.parts": () =>
    each([...WELL_FORMED.map((part) => [part]), [new Blob(["a"]), Uint16Array.of(1)], "ab", undefined], (parts) =>
      new Blob(parts).bytes(),
    ),
  "Blob.slice": () =>
    each([[], [1], [-2], [3, 1], [1, 99, "A/B"], [NaN, 2]], (args) =>
      pick(new Blob(["abcd"], { type: "c/d" }).slice(...args), "size type"),
    ),
  File: () => pick(new File(["é"], "a/한", { type: "A/b", lastModified: 5 }), "name size type lastModified"),
  "FormData.roundTrip": () =>
    each(["a", "한", 'a"b', "a\\b", "a;b=c", "a%20b"], async (name) => {
      const form = new FormData();
      form.append(name, "\ufeffé");
      form.append(name, new Blob(["\r\n--"]), name);
      return fields(await post(form).formData());
    }),
  "FormData.lineBreaks": async () =>
    fields(await post(changed(new FormData(), (form) => form.set("a", "b\nc"))).formData()),
  "FormData.dispositions": () =>
    each(
      [
        'name="a"; filename="a\\"b.txt"',
        'name="a"; filename=""',
        'filename="b"; name="a"',
        'name="a"; filename="C:\\\\b"',
        'name="a%22"',
        'filename="b"',
      ],
      (parameters) => multipart(`--b\r\nContent-Disposition: form-data; ${parameters}\r\n\r\nc\r\n--b--`),
    ),
  "FormData.framing": () =>
    each(
      [
        "",
        "--b--",
        "--b",
        '--b\r\ncontent-disposition: form-data; name="a"\r\n\r\ncut',
        'preamble\r\n--b\r\ncontent-disposition: form-data; name="a"\r\n\r\n\r\n--b--\r\nend',
      ],
      multipart,
    ),
  "FormData.urlencoded": () =>
    each(["application/x-www-form-urlencoded; charset=utf-8", "text/plain"], async (type) =>
      fields(await post("?a=b+c&d=%ff&e&=f", { "content-type": type }).formData()),
    ),
  "FormData.methods": () =>
    each(["get", "getAll", "has", "delete", "set"], (method) => {
      const form = new FormData();
      for (const name of "aba") form.append(name, null);
      return [form[method]("a", 1), [...form]];
    }),

  "URL.parse": () =>
    each(
      [
        ["http://a"],
        ["HTTPS://u:p@한국.kr:443/a/%2e%2E/é?q='#`"],
        ["http://0x7f.1/"],
        ["http://[::ffff:1.2.3.4]/"],
        ["http://a.1/"],
        ["postgres://u:p%40@h:5/d?s"],
        ["//b", "http://a/"],
        ["/\\b", "http://a/"],
        ["?\ud83d", "http://a/b"],
        [" ht\ntp://a/ "],
        ["a"],
        ["blob:https://a/b"],
      ],
      (args) => [URL.canParse(...args), URL.parse(...args) && pick(new URL(...args), URL_PARTS)],
    ),
  "URL.setters": () =>
    each(URL_PARTS.split(" "), (part) =>
      each(["", "?", "??a", "b:81", "é#/", "https", "80"], (value) =>
        changed(new URL("http://a/b?c=d"), (url) => (url[part] = value)),
      ),
    ),
  "URL.searchParams": () =>
    each(["set", "append", "delete", "sort"], (method) =>
      changed(new URL("http://a/?z=%20~&a=1&a=2"), (url) => url.searchParams[method]("a", "2")),
    ),
  "URLSearchParams.init": () =>
    eachUncoded(
      [...ODD, "??a=%&b=%ff+&&=", { a: [1, "\ud83d"], "\ud83d": 1 }, [["a"]], new Map([[1, "*!~"]])],
      (init) => [new URLSearchParams(init), `${new URLSearchParams(init)}`],
    ),
  ...methodProbes("URLSearchParams", () => new URLSearchParams("a=1&a=2&null"), {
    get: [["a"], ["b"], [null]],
    getAll: [["a"]],
    has: [
      ["a", 2],
      ["a", 3],
      ["a", undefined],
    ],
  }),
  URLPattern: () =>
    each(["/:a/:b?", "/*", "/(\\d+)", "/("], (pathname) => new URLPattern({ pathname }).exec("http://a/é")?.pathname),

  ...methodProbes("TextEncoder", () => new TextEncoder(), {
    encode: ODD.map((value) => [value]),
    encodeInto: [0, 1, 3, 5, 9].map((size) => ["a😀\ud83d", new Uint8Array(size)]),
  }),
  "TextEncoder.long": () =>
    each(["", "a", "ab", "abc"], (start) =>
      each(["😀", "€", "é", "\ud83d", "\0"], (character) => {
        const bytes = new TextEncoder().encode(start + character.repeat(300_000));
        const decode = () => new TextDecoder("utf-8", { fatal: true }).decode(bytes);
        const isSame = decode() === (start + character.repeat(300_000)).toWellFormed();
        bytes[bytes.length - 5] = 0xff;
        return Promise.all([bytes.length, isSame, attempt(decode)]);
      }),
    ),
  "TextDecoder.labels": () =>
    each([undefined, " UTF8 ", "latin1", "utf-16le", "utf-16be", "koi8-r", "none"], (label) => [
      new TextDecoder(label).encoding,
      new TextDecoder(label).decode(Uint8Array.of(0x80, 0xe9, 0x41)),
    ]),
  "TextDecoder.options": () =>
    each([{}, { fatal: true }, { ignoreBOM: true }], (options) =>
      each(["efbbbf61", "eda080", "c0af", "f09f98"], (hex) =>
        new TextDecoder("utf-8", options).decode(Uint8Array.fromHex(hex)),
      ),
    ),
  "TextDecoder.korean": () => new TextDecoder("euc-kr").decode(Uint8Array.of(0xc7, 0xd1)),
  ...methodProbes("global", () => globalThis, {
    atob: [["YQ"], [" Y Q== "], ["Y"], ["-_"], [null]],
    btoa: [["é"], ["한"], [undefined]],
    queueMicrotask: [[1]],
    clearTimeout: [[], [null], [12345]],
  }),

  "streams.text": async () =>
    (
      await Array.fromAsync(
        ReadableStream.from(["a\ud83d", "\ude00", "\ud83d"])
          .pipeThrough(new TextEncoderStream())
          .pipeThrough(new TextDecoderStream()),
      )
    ).join(""),
  "streams.tee": () => Promise.all(new Response("ab").body.tee().map(text)),
  "streams.error": () =>
    attempt(() =>
      text(streamOf("a").pipeThrough(new TransformStream({ transform: () => Promise.reject(new RangeError()) }))),
    ),
  "streams.fixedLength": () =>
    each([2, 2n, 1, 3, -1], (length) => text(streamOf("a", "b").pipeThrough(new FixedLengthStream(length)))),
  async "streams.identity"() {
    const { readable, writable } = new IdentityTransformStream();
    const writer = writable.getWriter();
    return Promise.all([text(readable), writer.write("é"), writer.write(Uint8Array.of(97).buffer), writer.close()]);
  },
  "streams.compression": () =>
    each(["gzip", "deflate", "deflate-raw", "zip"], async (format) => {
      const { readable, writable } = new CompressionStream(format);
      await streamOf("a", "", "é").pipeTo(writable);
      return text(readable.pipeThrough(new DecompressionStream(format)));
    }),
  async "streams.damagedGzip"() {
    const whole = await new Response(streamOf("a").pipeThrough(new CompressionStream("gzip"))).bytes();
    return each([whole.slice(0, 11), whole.slice(0, -1), whole.slice().fill(0, -8, -4)], (bytes) =>
      text(new Blob([bytes]).stream().pipeThrough(new DecompressionStream("gzip"))),
    );
  },

  "structuredClone.values": () =>
    each(
      [
        ...ODD,
        -0,
        NaN,
        new Date(NaN),
        /a/gy,
        new Map([[{}, new Set([1])]]),
        Float64Array.of(1, 2).subarray(1),
        new DataView(new ArrayBuffer(4), 1, 2),
        Buffer.from("a"),
        new RangeError("a"),
        JSON.parse('{"__proto__":{"a":1}}'),
        () => {},
        Symbol(),
        new WeakMap(),
        Promise.resolve(),
        new URL("http://a"),
        new Headers({ a: 1 }),
      ],
      (value) => structuredClone(value),
    ),
  "structuredClone.structure"() {
    const bytes = new Uint8Array(2);
    const source = {
      list: Object.assign([], { 2: 1, a: 2 }),
      bytes,
      buffer: bytes.buffer,
      error: Object.assign(new TypeError("a", { cause: 1 }), { name: "Own", code: 2 }),
    };
    const copy = structuredClone(Object.assign(source, { source }));
    return [
      copy.source === copy,
      Object.keys(copy.list),
      copy.bytes.buffer === copy.buffer,
      pick(copy.error, "name message cause code"),
    ];
  },
  "structuredClone.transfer"() {
    const { buffer } = Uint8Array.of(1);
    return [structuredClone(buffer, { transfer: [buffer] }), buffer.detached];
  },

  EventTarget() {
    const [target, controller, calls] = [new EventTarget(), new AbortController(), []];
    target.addEventListener("a", (event) => calls.push(event.detail, event.target === target), { once: true });
    target.addEventListener("a", { handleEvent: (event) => event.preventDefault() }, { signal: controller.signal });
    const dispatch = () => target.dispatchEvent(new CustomEvent("a", { detail: 1, cancelable: true }));
    return [dispatch(), controller.abort(), dispatch(), calls];
  },
  AbortSignal: () =>
    each([undefined, null, 0, "a"], (reason) => {
      const controller = new AbortController();
      const signal = AbortSignal.any([controller.signal]);
      controller.abort(reason);
      return [signal.aborted, signal.reason?.name ?? signal.reason];
    }),
  async MessageChannel() {
    const { port1, port2 } = new MessageChannel();
    port1.postMessage(new Map([[1, 2]]));
    await sleep(5);
    return (await new Promise((resolve) => (port2.onmessage = resolve))).data;
  },
  DOMException: () => pick(new DOMException("a", "NotFoundError"), "name message code"),
  async unhandledrejection() {
    const { promise, resolve } = Promise.withResolvers();
    const listener = (event) => event.reason === "probe" && resolve(event);
    addEventListener("unhandledrejection", listener);
    const rejected = (async () => {
      throw await Promise.resolve("probe");
    })();
    await sleep(1);
    return (await promise.finally(() => removeEventListener("unhandledrejection", listener))).promise === rejected;
  },

  async "timers.order"() {
    const order = [];
    setTimeout((...args) => order.push(args), 0, 1, 2);
    clearTimeout(Number(setTimeout(() => order.push("cleared"))));
    for (let job = 0; job < 20; job++) await undefined;
    order.push("jobs");
    await scheduler.wait(5);
    return order;
  },
  "timers.delays": () => each([-1, NaN, "1", null, 0.5], sleep),
  "timers.handle": () =>
    new Promise((resolve) => {
      let count = 0;
      const timeout = setTimeout(
        () => (++count < 3 ? timeout.refresh() : resolve([count, timeout.ref().hasRef()])),
        1,
      ).unref();
    }),
  "timers.interval": () =>
    new Promise((resolve) => {
      let count = 0;
      const interval = setInterval(() => ++count === 3 && resolve([count, clearInterval(interval)]), 1);
    }),
  performance() {
    performance.mark("a", { startTime: 2 });
    performance.mark("b", { startTime: 5, detail: { a: 1 } });
    const measure = pick(performance.measure("c", "a", "b"), "name entryType startTime duration");
    const names = performance.getEntriesByType("mark").map(({ name }) => name);
    return [measure, names, performance.clearMarks(), performance.clearMeasures(), performance.getEntries()];
  },

  "caches.miss": async () => [
    await caches.default.match("http://a/none"),
    await (await caches.open("a")).delete(new Request("http://a/none")),
  ],
  ...methodProbes("caches", () => caches.default, { match: [["a"]], put: [["http://a/", "a"]] }),
  "caches.refusals": () =>
    each(
      [
        [post("a"), {}],
        ["http://a/", { status: 206 }],
        ["http://a/", { headers: { vary: "*" } }],
      ],
      ([key, init]) => caches.default.put(key, new Response("a", init)),
    ),
  async "caches.hit"() {
    const response = new Response(streamOf("a"), { headers: { "cache-control": "max-age=600" } });
    await caches.default.put("http://a/hit", response.clone());
    return [await response.text(), (await caches.default.match("http://a/hit")) !== undefined];
  },
  "WebAssembly.compile": () => attempt(() => WebAssembly.compile(Uint8Array.fromHex("0061736d01000000"))),
  "WebAssembly.Memory": () => new WebAssembly.Memory({ initial: 1 }).buffer.byteLength,
  WebSocket: () => pick(WebSocket, "CONNECTING OPEN CLOSING CLOSED"),
  WebSocketPair: () => Object.keys(new WebSocketPair()),
  missingGlobals: () =>
    ["Atomics", "EventSource", "HTMLRewriter", "PerformanceObserver"].filter((name) => !(name in globalThis)),
  navigator: () => pick(navigator, "language languages hardwareConcurrency"),
  userAgent: () => navigator.userAgent,
  tags: () =>
    [
      new Headers(),
      new Response(),
      post(),
      new Blob(),
      new FormData(),
      new TextEncoder(),
      AbortSignal.abort(),
      streamOf(),
    ].map((value) => [`${value}`, value.constructor.name, JSON.stringify(value)]),
};
