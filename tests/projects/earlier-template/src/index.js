// Connects the service to its host: HTTP requests, and the key-value store.

import { increment } from "wasi:keyvalue/atomics@0.2.0-draft2";
import { open } from "wasi:keyvalue/store@0.2.0-draft2";

import { respond } from "./app.js";

// An increment is atomic, so concurrent visits are not lost.
const countVisit = () => increment(open("default"), "visits", BigInt(1));

addEventListener("fetch", (event) => {
  console.log(`${event.request.method} ${new URL(event.request.url).pathname}`);
  event.respondWith(respond(event.request, countVisit));
});
