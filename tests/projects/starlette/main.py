import asyncio
import contextlib
import os
import threading

from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.middleware.base import BaseHTTPMiddleware
from starlette.responses import PlainTextResponse, Response, StreamingResponse
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles

GREETING = os.environ.get("GREETING")


@contextlib.asynccontextmanager
async def lifespan(app):
    yield {"greeting": GREETING}


async def set_cookies(request, call_next):
    response = await call_next(request)
    response.set_cookie("a", "1")
    response.set_cookie("b", "2")
    return response


def index(request):
    return PlainTextResponse(f"{request.state.greeting} at {request.url}")


async def count(request):
    async def numbers():
        for number in range(3):
            await asyncio.sleep(0.01)
            yield str(number)

    return StreamingResponse(numbers())


async def echo(request):
    return Response(await request.body())


async def thread(request):
    try:
        threading.Thread().start()
    except RuntimeError as error:
        return PlainTextResponse(str(error))


routes = [
    Route("/", index),
    Route("/count", count),
    Route("/echo", echo, methods=["POST"]),
    Route("/thread", thread),
    Mount("/static", StaticFiles(directory="static")),
]
site = Starlette(routes=routes, lifespan=lifespan, middleware=[Middleware(BaseHTTPMiddleware, dispatch=set_cookies)])


def pass_on(scope, receive, send):
    """Middleware that is no coroutine function."""
    return site(scope, receive, send)


app = pass_on
