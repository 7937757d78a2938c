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
  },
};

export const differences = Object.assign({}, ...Object.values(sections));
