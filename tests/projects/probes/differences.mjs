// The probes whose results on Naru are not workerd's. reference.mjs makes a page of the documentation from this list.
//
// "AREA/NAME": { naru, api, text }
// - `naru` is Naru's result, as `describe` gives it, or a pattern for its error or for its JSON.
// - `api` and `text` are the cells of the page's row, in Markdown.

export const sections = {
  "The language and web APIs": {
  },

  "Node.js modules": {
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
  },

  Bindings: {
    "kv/largeValue": {
      naru: /KV put: /,
      api: "KV: size",
      text: "A value has up to 1 MiB, not 25.",
    },
    "kv/limits": {
      naru: ["<undefined>", "<undefined>", null, 1],
      api: "KV: other limits",
      text: "A `Blob`, lifetimes below 60 seconds, and more than 100 keys in `get` are accepted.",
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
    },
    "d1/syntaxError": {
      naru: 'D1_ERROR: near "SELEC": syntax error: SQLITE_ERROR',
      api: "D1: errors",
      text: "Messages have no offset in the statement, and those of `exec` no line.",
    },
    "d1/deleteWithLimit": {
      naru: /near "LIMIT": syntax error/,
      api: "D1: `LIMIT` in `DELETE` and `UPDATE`",
      text: "A syntax error. Write `WHERE rowid IN (SELECT rowid … LIMIT n)`.",
    },
    "r2/encryption": {
      naru: /does not support the option ssecKey/,
      api: "R2: `ssecKey`",
      text: "Throws. Encrypt with `crypto.subtle`.",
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
    },
    "queues/metrics": {
      naru: /does not support metrics/,
      api: "Queues: `metrics`",
      text: "Throws, and `send` returns none. Use `naru queue ls`.",
    },
    "workers/location": {
      naru: "<undefined>",
      api: "`request.cf`",
      text: "It has no fields: Naru does not know where a client is.",
    },
    "workers/assetRedirects": {
      naru: [200, 308],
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

export const differences = Object.assign({}, ...Object.values(sections));
