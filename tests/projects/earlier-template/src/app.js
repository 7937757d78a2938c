// An HTTP service that counts its visits. It takes the counter as a parameter, so that tests need no store.

export function respond(request, countVisit) {
  if (new URL(request.url).pathname !== "/") {
    return new Response("Not found\n", { status: 404 });
  }
  return new Response(`Hello from new-js! This is visit ${countVisit()}.\n`);
}
