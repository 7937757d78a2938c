"""The routes of tests/tests/applications/request_life.rs."""

import time
from urllib.request import urlopen


class Events:
    def __init__(self, path):
        self._path = path

    def __iter__(self):
        yield b"open"
        time.sleep(3600)

    def close(self):
        print("left", self._path, flush=True)


def app(environ, start_response):
    route, _, rest = environ["PATH_INFO"][1:].partition("/")
    start_response("200 OK", [])
    if route in ("forward", "impatient"):
        return [urlopen(f"http://{rest}", timeout=2 if route == "impatient" else None).read()]
    return Events(environ["PATH_INFO"]) if route == "quiet" else [b"hello"]
