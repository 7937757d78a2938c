"""Replaces the features that WASI lacks, or makes them fail with a message that names the next step."""

import asyncio
import contextvars
import importlib.machinery
import sys
import threading
import time
import types

from . import hashes, outgoing, propagation, volumes, wsgi
from .event_loop import EventLoop
from .sqlite import dbapi

DOCKERFILE = "deploy the project with a Dockerfile"

MISSING_MODULES = {
    "_ctypes": f"Naru's Python has no ctypes: {DOCKERFILE}",
}


class NoThreadsError(RuntimeError):
    pass


def install():
    # componentize-py's own loop, for WASI 0.3, marks itself as running when it is imported.
    asyncio.events._set_running_loop(None)
    asyncio.set_event_loop(None)
    asyncio.new_event_loop = asyncio.events.new_event_loop = EventLoop
    threading.Thread.start = _refuse_thread
    time.sleep = wsgi.sleep
    hashes.install()
    outgoing.install()
    propagation.install()
    dbapi.install()
    volumes.protect_project_files()
    sys.modules["_multiprocessing"] = _multiprocessing()
    sys.meta_path.insert(0, _Finder())


def _refuse_thread(thread):
    raise NoThreadsError(f"Naru's Python has no threads: use a queue or a schedule, or {DOCKERFILE}")


def _multiprocessing():
    """Fails on use and not on import, since libraries such as Quart import the types of `multiprocessing` for annotations."""

    def refuse(*arguments):
        # `multiprocessing.Lock()` raises the same type on any platform without semaphores.
        raise ImportError(f"Naru's Python cannot start processes: {DOCKERFILE}")

    module = types.ModuleType("_multiprocessing")
    module.SemLock = type("SemLock", (), {"SEM_VALUE_MAX": 1, "__init__": refuse})
    module.sem_unlink = refuse
    return module


def _run_inline(to_thread):
    """Starlette runs synchronous endpoints, and reads files, through `anyio.to_thread`."""
    import anyio.lowlevel

    async def run_sync(function, *arguments, **options):
        await anyio.lowlevel.checkpoint()
        return contextvars.copy_context().run(function, *arguments)

    to_thread.run_sync = run_sync


PATCHES = {
    "anyio.to_thread": _run_inline,
    "django.core.files.storage.filesystem": volumes.refuse_django_uploads,
    "httpcore": propagation.patch_httpcore,
    "werkzeug.datastructures": volumes.refuse_werkzeug_uploads,
}


class _Finder:
    """Explains missing modules, and applies `PATCHES` after an import."""

    def find_spec(self, name, path, target=None):
        if name in MISSING_MODULES:
            raise ModuleNotFoundError(MISSING_MODULES[name], name=name)
        if name.startswith("spin_sdk."):
            message = f"Naru's Python has no {name}: use the synchronous interfaces in spin_sdk.wit.imports"
            raise ImportError(message, name=name)
        spec = name in PATCHES and importlib.machinery.PathFinder.find_spec(name, path)
        if not spec:
            return None
        execute = spec.loader.exec_module

        def execute_and_patch(module):
            execute(module)
            PATCHES[name](module)

        spec.loader.exec_module = execute_and_patch
        return spec
