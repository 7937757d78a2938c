"""Calls an ASGI 3 application: the protocols HTTP and Lifespan."""

import asyncio
from urllib.parse import unquote

from .event_loop import EventLoop

# From 2.4 on, `send` raises an OSError if the client is gone.
HTTP_VERSIONS = {"version": "3.0", "spec_version": "2.4"}


class AsgiServer:
    """The loop runs only during requests. It outlives them, as does the application's lifespan."""

    def __init__(self, application):
        self._application = application
        self._loop = EventLoop()
        self._state = {}
        self._lifespan = None
        asyncio.set_event_loop(self._loop)
        self._loop.run_until_complete(self._start())

    async def _start(self):
        """Runs the startup. There is no shutdown, because the host drops an instance without calling it."""
        events, outcome = asyncio.Queue(), self._loop.create_future()
        events.put_nowait({"type": "lifespan.startup"})

        async def send(message):
            if not outcome.done():
                outcome.set_result(message)

        async def run():
            try:
                scope = {"type": "lifespan", "asgi": {"version": "3.0", "spec_version": "2.0"}, "state": self._state}
                await self._application(scope, events.get, send)
            except Exception:
                # An application without a lifespan may raise an error, but not after it has taken the event.
                if events.empty() and not outcome.done():
                    raise

        self._lifespan = self._loop.create_task(run())
        await asyncio.wait([self._lifespan, outcome], return_when=asyncio.FIRST_COMPLETED)
        if not outcome.done():
            self._lifespan.result()
        elif outcome.result()["type"] == "lifespan.startup.failed":
            raise RuntimeError(f"the application's startup failed: {outcome.result().get('message', '')}")

    def handle(self, request, response):
        connection = _Connection(self._loop, request, response)
        task = self._loop.create_task(self._application(self._scope(request), connection.receive, connection.send))
        try:
            self._loop.run_until_complete(task)
        except Exception:
            if not connection.has_lost_client:
                raise
        finally:
            task.cancel()
            connection.close()
        if not (connection.is_complete or connection.has_lost_client):
            raise RuntimeError("the application has returned without a complete response")

    def _scope(self, request):
        return {
            "type": "http",
            "asgi": dict(HTTP_VERSIONS),
            "http_version": "1.1",
            "method": request.method,
            "scheme": request.scheme,
            "path": unquote(request.raw_path),
            "raw_path": request.raw_path.encode(),
            "query_string": request.query.encode(),
            "root_path": "",
            "headers": [(name.encode(), value) for name, value in request.headers],
            "client": request.client and (request.client, 0),
            "server": request.server,
            "state": dict(self._state),
        }


class _Connection:
    """The functions `receive` and `send` of one request."""

    def __init__(self, loop, request, response):
        self._loop = loop
        self._request = request
        self._response = response
        self._has_more_body = True
        self._ended = asyncio.Event()
        self._pollables = set()
        self.is_complete = False
        self.has_lost_client = False

    async def receive(self):
        try:
            while self._has_more_body and not self._ended.is_set():
                chunk = self._request.body.read_available()
                if chunk != b"":
                    self._has_more_body = chunk is not None
                    return {"type": "http.request", "body": chunk or b"", "more_body": self._has_more_body}
                await self._wait(self._request.body.pollable)
        except ConnectionResetError:
            self._lose_client()
        await self._ended.wait()
        return {"type": "http.disconnect"}

    async def send(self, message):
        if self.has_lost_client:
            raise BrokenPipeError("the client has closed the connection")
        expected = "http.response.body" if self._response.has_started else "http.response.start"
        if message["type"] != expected or self._ended.is_set():
            raise RuntimeError(f"the message {message['type']} is out of order, or not supported")
        if expected == "http.response.start":
            headers = [(bytes(name).decode("latin-1"), bytes(value)) for name, value in message.get("headers", ())]
            self._response.start(message["status"], headers)
            return
        await self._write(message.get("body", b""))
        if not message.get("more_body"):
            self._response.finish()
            self.is_complete = True
            self._ended.set()

    def close(self):
        """Ends the calls of tasks that outlive the request."""
        self._ended.set()
        for pollable in self._pollables:
            self._loop.release(pollable)

    async def _write(self, data):
        body, offset = self._response.body, 0
        try:
            while body and data and (offset := body.write_available(data, offset)) < len(data):
                await self._wait(body.pollable)
        except BrokenPipeError:
            self._lose_client()
            raise

    async def _wait(self, pollable):
        self._pollables.add(pollable)
        await self._loop.wait_until_ready(pollable)

    def _lose_client(self):
        self.has_lost_client = True
        self._ended.set()
