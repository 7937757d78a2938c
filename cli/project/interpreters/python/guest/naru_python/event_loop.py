"""An event loop for asyncio on `wasi:io/poll`. The usual one needs a socket pair, which WASI lacks."""

import asyncio

from wit_world.imports import wasi_clocks_monotonic_clock_0_2_6 as clock
from wit_world.imports import wasi_io_poll_0_2_6 as poll


class EventLoop(asyncio.BaseEventLoop):
    def __init__(self):
        super().__init__()
        # The base class waits in `_selector.select`, and passes the result to `_process_events`.
        self._selector = self
        self._waiters = {}

    async def wait_until_ready(self, pollable):
        future = self.create_future()
        self._waiters[future] = pollable
        try:
            await future
        finally:
            self._waiters.pop(future, None)

    def release(self, pollable):
        """Wakes the tasks that wait for `pollable`, so that it can be dropped."""
        self._process_events([future for future, awaited in self._waiters.items() if awaited is pollable])

    def select(self, timeout):
        futures, pollables = list(self._waiters), list(self._waiters.values())
        if timeout is None:
            if not futures:
                raise RuntimeError(
                    "all tasks wait for each other, or for another request, which this instance cannot get"
                )
            return [futures[index] for index in poll.poll(pollables)]
        if timeout <= 0:
            return [future for future, pollable in self._waiters.items() if pollable.ready()]
        with clock.subscribe_duration(int(timeout * 1e9)) as timer:
            return [futures[index] for index in poll.poll([*pollables, timer]) if index < len(futures)]

    def run_in_executor(self, executor, function, *arguments):
        """Calls the function at once, since WASI has no threads."""
        future = self.create_future()
        try:
            future.set_result(function(*arguments))
        except Exception as error:
            future.set_exception(error)
        return future

    async def create_connection(self, *arguments, **options):
        raise NotImplementedError("asyncio has no sockets in Naru's Python: use urllib.request, or a Dockerfile")

    def _process_events(self, futures):
        for future in futures:
            del self._waiters[future]
            if not future.done():
                future.set_result(None)

    def _write_to_self(self):
        """There is no other thread that could need to wake the loop."""
