import { DurableObject } from "cloudflare:workers";

// Only the build's directory has these files.
import bytes from "./bytes.bin";
import terms from "./terms.md";

export class Room extends DurableObject {}

const routes = {
  async "/"(env) {
    const visit = Number(await env.VISITS.get("count")) + 1;
    await env.VISITS.put("count", String(visit));
    return `${env.STAGE}, ${env.ADDED}, visit ${visit}, ${env.KEY ?? "no key"}`;
  },
  "/rules": async () => `${terms} ${bytes instanceof ArrayBuffer && new Uint8Array(bytes)}`,
  "/service": async (env) => (await env.AUTH.fetch("https://notes/")).text(),
  "/url": async (_env, request) => request.url,
  async "/service-url"(env) {
    const response = await env.AUTH.fetch("https://shop.example:8443/url?a");
    return `${await response.text()} ${response.url}`;
  },
  // oxlint-disable-next-line no-undef -- Only workerd has it, so it needs a waiver.
  "/unused": async () => new HTMLRewriter(),
  "/waived": async (env) => typeof env.ROOMS,
};

export default {
  fetch: async (request, env) =>
    new Response(await routes[new URL(request.url).pathname](env, request).catch(String)),
};
