"""The server of ../transcripts.mjs, and of Autobahn at /echo."""

import asyncio
import json
import multiprocessing.synchronize  # noqa: F401 - Quart imports it, too.
from urllib.parse import parse_qs
from urllib.request import ProxyHandler, build_opener

from starlette.applications import Starlette
from starlette.responses import PlainTextResponse
from starlette.routing import WebSocketRoute


async def attempt(call):
    try:
        return await call
    except (OSError, RuntimeError) as error:
        return "OSError" if isinstance(error, OSError) else "RuntimeError"


def text(value):
    return {"type": "websocket.send", "text": value}


async def run_command(message, receive, send):
    match message.get("text"):
        case "close":
            await send({"type": "websocket.close", "code": 4000, "reason": "안녕"})
        case "closeWithoutCode":
            await send({"type": "websocket.close"})
        case "sendAfterClose":
            await send({"type": "websocket.close"})
            return await attempt(send(text("late")))
        case "later":
            timeout = await attempt(asyncio.wait_for(receive(), 0.01))
            await send(text(timeout))
        case "burst":
            await asyncio.gather(*(send(text(str(index) * 1000)) for index in range(300)))
        case "acceptAgain":
            await send(text(await attempt(send({"type": "websocket.accept"}))))
        case "fail":
            raise ValueError("the handler has failed")
        case _:
            await send({**message, "type": "websocket.send"})


async def record(scope, receive, send):
    """Runs commands, and echoes other messages. At the end, it posts its events to the URL in `report`."""
    headers = {name.decode(): value.decode() for name, value in scope["headers"]}
    events = [scope.get(key) for key in ("type", "scheme", "method", "path", "subprotocols", "extensions")]
    events += [headers["upgrade"], headers["connection"], await receive(), await attempt(send(text("too early")))]
    subprotocol = (scope["subprotocols"] or [None])[-1]
    await send({"type": "websocket.accept", "subprotocol": subprotocol, "headers": [(b"set-cookie", b"a=1")]})
    await send(text("early"))
    while (message := await receive())["type"] == "websocket.receive":
        events += [sorted(message), await run_command(message, receive, send)]
    events += [message["code"], message.get("reason") or "", await attempt(send(text("last")))]
    [report] = parse_qs(scope["query_string"].decode())["report"]
    await asyncio.to_thread(build_opener(ProxyHandler({})).open, report, json.dumps(events).encode())


async def echo(socket):
    await socket.accept()
    while (message := await socket.receive())["type"] == "websocket.receive":
        await socket.send({**message, "type": "websocket.send"})


async def framework(socket):
    await socket.accept()
    async for message in socket.iter_text():
        await socket.send_json([message, socket.url.scheme])


async def brief(socket):
    await socket.accept()
    await socket.send_text("bye")
    await socket.close(1008, "full")


async def refuse(socket):
    await socket.send_denial_response(PlainTextResponse("who are you?", 401))


async def leave(socket):
    await socket.accept()


async def ignore(socket):
    pass


routes = [WebSocketRoute(f"/{handler.__name__}", handler) for handler in (echo, framework, brief, refuse, leave, ignore)]
starlette = Starlette(routes=routes)


async def app(scope, receive, send):
    await (record if scope.get("path") == "/record" else starlette)(scope, receive, send)
