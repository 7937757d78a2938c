// The context of a handler, `request.cf`, and the bindings of assets, services and the version.

import { env as importedEnv } from "cloudflare:workers";
import { each } from "../support.js";

const FILES = "https://any.example/files";
const read = async (response) => [
  response.status,
  response.ok ? await response.text() : response.headers.get("location"),
];

export const probes = {
  context: ({ ctx }) =>
    each([
      () => ctx.waitUntil(1),
      () => ctx.waitUntil(Promise.resolve()),
      () => ctx.passThroughOnException(),
      () => ctx.props,
      () => importedEnv.GREETING,
    ]),

  cf: ({ request }) => [
    typeof request.cf,
    typeof new Request(request, { method: "PUT", body: "" }).cf,
    new Request(FILES).cf,
    new Request(FILES, { cf: { cacheTtl: 1 } }).clone().cf,
  ],

  location: ({ request }) => request.cf.country,

  version: ({ env: { VERSION } }) => [
    VERSION.id.replace(/[0-9a-f]/g, "x"),
    VERSION.tag,
    Date.parse(VERSION.timestamp) > 0,
  ],

  async assets({ env: { ASSETS } }) {
    const file = `${FILES}/digits.txt`;
    const { headers } = await ASSETS.fetch(file, { method: "HEAD" });
    const paths = [
      "page",
      "page.html",
      "guide",
      "guide/",
      "guide/index.html",
      "%64igits.txt?a",
      "absent",
      "%",
      "\ud83d",
      "..%2F..%2Fwrangler.json",
    ];
    return [
      headers.get("content-type"),
      await each([...paths.map((path) => `${FILES}/${path}`), new URL(file), new Request(file)], (input) =>
        ASSETS.fetch(input).then(read),
      ),
      await each(
        [{ method: "HEAD" }, { method: "POST", body: "a" }, { headers: { "if-none-match": headers.get("etag") } }],
        (init) => ASSETS.fetch(file, init).then(read),
      ),
    ];
  },

  assetRedirects: ({ env: { ASSETS } }) =>
    each(
      ["page.html", "guide"],
      async (path) => (await ASSETS.fetch(`${FILES}/${path}`, { redirect: "manual" })).status,
    ),

  ownAssets: async ({ env: { SELF } }) => (await SELF.fetch(`${FILES}/digits.txt`)).status,

  rpc: ({ env: { SELF } }) => SELF.absent().catch((error) => error.name),

  service({ env: { SELF } }) {
    const post = { method: "POST", body: '{"name":"cf"}' };
    const url = "https://any.example/probes/workers";
    return each(
      [[url], [new Request(url, { ...post, cf: {} })], ["https://any.example/.naru/queues/jobs", post], ["/relative"]],
      (args) => SELF.fetch(...args).then(read, (error) => error.name),
    );
  },
};
