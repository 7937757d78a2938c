"""The routes of tests/tests/applications/request_life.rs."""

import asyncio
from urllib.request import urlopen

from starlette.applications import Starlette
from starlette.background import BackgroundTask
from starlette.responses import Response, StreamingResponse
from starlette.routing import Route


async def events(path):
    try:
        yield "open"
        await asyncio.Event().wait()
    finally:
        print("left", path, flush=True)


def follow_up(path, upstream):
    urlopen(upstream)
    print("finished", path, flush=True)


async def handle(request):
    path, route, upstream = request.url.path, request.path_params["route"], f"http://{request.path_params['rest']}"
    if route in ("forward", "impatient"):
        return Response(urlopen(upstream, timeout=2 if route == "impatient" else None).read())
    if route == "quiet":
        return StreamingResponse(events(path))
    if route == "wait":
        print("waits", path, flush=True)
        while (await request.receive())["type"] != "http.disconnect":
            pass
        print("left", path, flush=True)
        return Response("late", background=BackgroundTask(follow_up, path, upstream))
    return Response("hello")


app = Starlette(routes=[Route("/{route}/{rest:path}", handle)])
