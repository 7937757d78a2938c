// The probes whose results on Naru are not those of workerd with Miniflare's local bindings. The wording of most errors is not
// compared.
//
// "AREA/NAME": { naru, api, text, engines }
// - `naru` is Naru's result, as `describe` gives it, or a pattern for its error or for its JSON.
// - `api` and `text` tell users what differs, and how it is on Naru.
// - `engines` are those of Naru that have the difference. Without it, only the interpreter has it.

const BOTH = ["interpreter", "workerd"];

const sections = {
  "The language and web APIs": {
    "language/recursion": {
      naru: [500, { threw: "RangeError" }],
      api: "recursion",
      text: "The stack holds about 900 calls. More throw a `RangeError`.",
    },
    "language/dynamicCode": {
      naru: 1,
      api: "`eval`, `new Function`",
      text: "They work. workerd forbids them in requests.",
    },
    "web/missingGlobals": {
      naru: ["Atomics", "EventSource", "HTMLRewriter", "PerformanceObserver"],
      api: "`Atomics`, `EventSource`, `HTMLRewriter`, `PerformanceObserver`",
      text: "They are not defined.",
    },
    "web/WebAssembly.Memory": {
      naru: /WebAssembly.Memory is not supported/,
      api: "`WebAssembly`",
      text: "Its classes throw, and `validate` is false. `compile` rejects on both.",
    },
    "web/caches.hit": {
      naru: ["a", false],
      api: "`caches`",
      text: "`put` succeeds, but `match` never finds a response.",
    },
    "web/TextDecoder.korean": {
      naru: /euc-kr is not supported/,
      api: "`TextDecoder`",
      text: "The legacy encodings of Chinese, Japanese and Korean throw.",
    },
    "web/userAgent": {
      naru: "Cloudflare-Workers Naru",
      api: "`navigator.userAgent`",
      text: "It is `Cloudflare-Workers Naru`.",
    },
    "web/loneSurrogates": {
      naru: ["<Uint8Array efbfbd>", "<Uint8Array efbfbd>"],
      api: "half of a surrogate pair",
      text: "It always becomes U+FFFD. workerd sends invalid UTF-8 in bodies and URLs.",
    },
    "web/Headers.oddNames": {
      naru: [{ threw: "TypeError" }, { threw: "TypeError" }],
      api: "names of headers",
      text: "A name that is empty or not ASCII throws.",
    },
    "web/leniency": {
      naru: ["<undefined>", false, true, true],
      api: "`Headers`, `Response`",
      text: "Received headers can be changed. Looking up an invalid name does not throw, nor does an invalid `statusText` or `encodeBody`.",
    },
    "wire/missingBody": {
      naru: false,
      api: "`request.body`",
      text: "It is `null` only for GET and HEAD. Other requests without a body have an empty stream.",
    },
    "fetch/encodingHeader": {
      naru: null,
      api: "`fetch`",
      text: "When it decompresses a body, it removes `content-encoding` and `content-length`.",
    },
    "wire/compressedAlready": {
      naru: "head+tail",
      api: "`content-encoding: gzip` in a response",
      text: "A body that is already in that format is not compressed again.",
    },
  },

  "Node.js modules": {
    "node/fs": {
      naru: /node:fs.readdirSync is not supported/,
      api: "`fs`",
      text: "`existsSync` is false, and all other functions throw. workerd has temporary files in memory.",
    },
    "node/http.get": {
      naru: /node:http.get is not supported/,
      api: "`http`, `https`",
      text: "Their clients and servers throw. Use `fetch`.",
    },
    "node/missingFunctions": {
      naru: Array(4).fill({ threw: "NotSupportedError" }),
      api: "`assert`, `path`, `util`, `zlib`",
      text: "Functions that are not listed in docs/reference/javascript.md throw, such as deep comparisons, `path.win32` and Brotli.",
    },
    "node/argumentCodes": {
      naru: Array(3).fill({ threw: "TypeError" }),
      api: "errors for invalid arguments",
      text: "They have the same class, but may lack a `code` such as `ERR_INVALID_ARG_TYPE`.",
    },
    "node/process.identity": {
      naru: ["wasi", "wasm32", "<undefined>", "/"],
      api: "`process`, `os`",
      text: "The platform is `wasi` on `wasm32`, the directory is `/`, and there is no version of Node.js.",
    },
    "node/assert.loose": {
      naru: "<undefined>",
      api: "`assert.equal`",
      text: "It compares with `==`, as in Node.js. workerd is always strict.",
    },
    "node/async_hooks.webStream": {
      naru: { value: "<undefined>", done: false },
      api: "`AsyncLocalStorage`",
      text: "The callbacks of a web stream see no store, unless you pass them through `AsyncLocalStorage.bind`.",
    },
    "node/asyncFunctions": {
      naru: false,
      api: "`util.types.isAsyncFunction`",
      text: "It is false in a bundle that uses `AsyncLocalStorage`, whose asynchronous functions are rewritten.",
    },
  },

  Locales: {
    "intl/wording": {
      naru: "2024/3/5",
      api: "Wording",
      text: "The data is of a newer CLDR, so punctuation and names differ in some locales. A time zone has today's names for all dates, and keeps the identifier that you gave it.",
    },
    "intl/calendars": {
      naru: /with the calendar "buddhist"/,
      api: "Calendars",
      text: "All but `gregory` throw. So Thai and Persian dates need that option.",
    },
    "intl/rareFields": {
      naru: /with only the fields year, day/,
      api: "`DateTimeFormat`",
      text: "Fields for which CLDR has no pattern, such as a year and a day without a month, throw.",
    },
    "intl/collations": {
      naru: /with the collation "phonebk"/,
      api: "`Collator`: options",
      text: "`collation` throws, and so does the usage `search`, except in English.",
    },
    "intl/rareCharacters": {
      naru: 1,
      api: "`Collator`: order",
      text: "Historic scripts and rare Han sort last, by code point. The Japanese `ー` does not sort as the vowel before it.",
    },
    "intl/durations": {
      naru: "undefined",
      api: "`DurationFormat`, `Segmenter`",
      text: "The first is missing. The second throws for words in scripts without spaces, such as Chinese.",
    },
  },

  Cryptography: {
    "web-crypto/gcmOddIv": {
      naru: /does not support AES-GCM with an IV/,
      api: "AES-GCM",
      text: "The IV must have 8, 12, 16, 24 or 32 bytes.",
    },
    "web-crypto/standardChecks": {
      naru: [{ threw: "DataError" }, { threw: "DataError" }, { threw: "TypeError" }],
      api: "`crypto.subtle`",
      text: "As in the standard, an HMAC key's `use` and `key_ops` are checked, and a missing or negative parameter is a `TypeError`.",
    },
    "node-crypto/asInNode": {
      naru: [true, 12, true, 4],
      api: "`node:crypto`",
      text: "Where workerd differs from Node.js, Naru follows Node.js: a cipher's text in pieces, `authTagLength`, the default `saltLength`, and the result of `randomFillSync`. Errors of ciphers and keys may have other classes and codes.",
    },
    "node-crypto/otherCiphers": {
      naru: /Unknown cipher/,
      api: "`createCipheriv`",
      text: "It has only AES, with CBC, CTR, ECB and GCM.",
    },
    "node-crypto/otherFunctions": {
      naru: /createECDH is not supported/,
      api: "`createECDH`, `createDiffieHellman`, `X509Certificate`, primes",
      text: "They throw. Use `diffieHellman` for curves, and `createPublicKey` for the key of a certificate.",
    },
    "node-crypto/passphrase": {
      naru: /passphrase is not supported/,
      api: "keys with a passphrase",
      text: "They throw. Keep the decrypted key in a secret.",
    },
    "node-crypto/pkcs1Encryption": {
      naru: /without OAEP is not supported/,
      api: "`publicEncrypt`, `privateDecrypt`",
      text: "They have only OAEP. `privateEncrypt` and `publicDecrypt` throw.",
    },
  },

  Sockets: {
    "sockets/stores": {
      naru: ["<undefined>", "<undefined>"],
      api: "`AsyncLocalStorage` with `node:net`",
      text: "The callbacks of a socket see no store, since a pool shares it among requests. Use `await`, or `AsyncLocalStorage.bind`.",
    },
    "sockets/readRefused": {
      naru: ["rejected"],
      api: "`socket.readable` after a refused connection",
      text: "Reading throws the connection's error. On workerd, the stream is empty.",
    },
    "sockets/failedHandshake": {
      naru: ["rejected", "rejected"],
      api: "`socket.readable` after a failed TLS handshake",
      text: "Reading throws the handshake's error. On workerd, the stream is empty.",
    },
    "sockets/readClosed": {
      naru: { value: "<undefined>", done: true },
      api: "`socket.readable` after `close()`",
      text: "The stream ends. On workerd, reading throws.",
    },
    "sockets/noHostname": {
      naru: { threw: "TypeError" },
      api: "`connect` without a `hostname`",
      text: "Throws at once.",
    },
  },

  Bindings: {
    "kv/largeValue": {
      naru: /KV put: /,
      api: "KV: size",
      text: "A value has up to 1 MiB, not 25.",
      engines: BOTH,
    },
    "kv/limits": {
      naru: ["<undefined>", null, 1],
      api: "KV: other limits",
      text: "Lifetimes below 60 seconds, and more than 100 keys in `get`, are accepted.",
      engines: BOTH,
    },
    "kv/blob": {
      naru: "<undefined>",
      api: "KV: `put`",
      text: "A `Blob` is accepted.",
    },
    "kv/loneSurrogates": {
      naru: ["\ufffd", ["\ufffd", 3]],
      api: "KV, D1, R2: half of a surrogate pair",
      text: "It is stored as one U+FFFD. workerd stores invalid UTF-8, or refuses the key.",
    },
    "d1/statistics": {
      naru: [1, "undefined"],
      api: "D1: `meta`",
      text: "`rows_read` counts the rows of the result, and `rows_written` equals `changes`. There is no `size_after`.",
      engines: BOTH,
    },
    "d1/syntaxError": {
      naru: 'D1_ERROR: near "SELEC": syntax error: SQLITE_ERROR',
      api: "D1: errors",
      text: "Messages have no offset in the statement, and those of `exec` do not name the line that has failed.",
      engines: BOTH,
    },
    "d1/deleteWithLimit": {
      naru: /near "LIMIT": syntax error/,
      api: "D1: `LIMIT` in `DELETE` and `UPDATE`",
      text: "A syntax error. Write `WHERE rowid IN (SELECT rowid … LIMIT n)`.",
      engines: BOTH,
    },
    "r2/encryption": {
      naru: /does not support the option ssecKey/,
      api: "R2: `ssecKey`",
      text: "Throws. Encrypt with `crypto.subtle`.",
      engines: BOTH,
    },
    "r2/limits": {
      naru: [1, { a: "b" }],
      api: "R2: `put`, `list`",
      text: "A stream needs no known length. Listed objects have their metadata without `include`.",
    },
    "queues/v8": {
      naru: /does not support the contentType "v8"/,
      api: "Queues: the type `v8`",
      text: "Throws. Use `json` or `bytes`.",
      engines: BOTH,
    },
    "queues/metrics": {
      naru: /does not support metrics/,
      api: "Queues: `metrics`",
      text: "Throws, and `send` returns none. Use `naru queue ls`.",
      engines: BOTH,
    },
    "workers/location": {
      naru: "<undefined>",
      api: "`request.cf`",
      text: "It has no fields: Naru does not know where a client is.",
      engines: BOTH,
    },
    "workers/assetRedirects": {
      naru: [200, 307],
      api: "Assets",
      text: "`/page.html` is served, not redirected to `/page`.",
    },
    "workers/ownAssets": {
      naru: 404,
      api: "A service binding to the application itself",
      text: "It calls the handler, also for the path of a static file.",
    },
    "workers/rpc": {
      naru: /a service binding has only fetch/,
      api: "Service bindings: RPC",
      text: "Throws. Use `fetch`.",
    },
  },
};

const all = Object.values(sections).flatMap(Object.entries);

/**
 * @param {string} engine
 * @returns {Record<string, { naru: unknown }>} The entries that apply to it.
 */
export const differencesOf = (engine) =>
  Object.fromEntries(all.filter(([, { engines = ["interpreter"] }]) => engines.includes(engine)));
