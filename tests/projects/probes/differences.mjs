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
  },

  Sockets: {
  },

  Bindings: {
  },
};

export const differences = Object.assign({}, ...Object.values(sections));
