// Responds with a configuration value and a counter in the default store.

import { get } from "wasi:config/store@0.2.0-draft-2024-09-27";
import { increment } from "wasi:keyvalue/atomics@0.2.0-draft2";
import { open } from "wasi:keyvalue/store@0.2.0-draft2";

addEventListener("fetch", (event) => {
  event.respondWith(new Response(`${get("greeting")} ${increment(open("default"), "visits", 1n)}`));
});
