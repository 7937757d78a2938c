// The routes of tests/tests/applications/request_life.rs.

export default {
  async fetch(request, env, context) {
    const path = new URL(request.url).pathname;
    const [, route, ...rest] = path.split("/");
    const upstream = `http://${rest.join("/")}`;
    switch (route) {
      case "forward":
        return fetch(upstream, request);
      case "impatient":
        return fetch(upstream, { signal: AbortSignal.timeout(2000) });
      case "quiet":
        return new Response(
          new ReadableStream({
            start: (controller) => controller.enqueue(new TextEncoder().encode("open")),
            cancel: () => void (request.signal.aborted && console.log("left", path)),
          }),
        );
      case "wait":
        context.waitUntil(fetch(upstream, request).then(() => console.log("finished", path)));
        console.log("waits", path);
        await new Promise((resolve) => request.signal.addEventListener("abort", resolve));
        // Longer than the host lets a call go on that is not kept.
        await scheduler.wait(1000);
        console.log("left", path);
    }
    return new Response("hello");
  },
};
