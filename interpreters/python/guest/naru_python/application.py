"""Loads the application, at an instance's first call. Only then are the container's variables and files there."""

import functools
import importlib
import inspect
import logging
import os
import random
import sys
import time

from . import django_hosts, django_static, gaps
from .asgi import AsgiServer
from .wsgi import WsgiServer

# The directories of the image. The snapshot's packages know the first from componentize-py.
LIBRARY_DIR, PACKAGES_DIR, APPLICATION_DIR = "/python", "/packages", "/app"
# It has `tzdata`, unless the project lists its own version.
BUNDLED_PACKAGES_DIR = "/python/site-packages"

# The variable with `module:name` or `module:factory()`.
ENTRY_VARIABLE = "NARU_PYTHON_APPLICATION"


@functools.cache
def prepare():
    """Replaces all that the snapshot remembers of its build."""
    sys.path[:] = [APPLICATION_DIR, LIBRARY_DIR, PACKAGES_DIR, BUNDLED_PACKAGES_DIR]
    # The project's own tool would install the packages in `src`.
    if any(os.path.isfile(f"{APPLICATION_DIR}/{name}") for name in ("pyproject.toml", "setup.py")):
        sys.path.append(f"{APPLICATION_DIR}/src")
    sys.path_importer_cache.clear()
    sys.dont_write_bytecode = True
    # It is empty here, and many packages read its first item while they are imported.
    sys.argv[:] = sys.argv or ["naru"]
    # Otherwise all instances would share one sequence.
    random.seed()
    logging._startTime = time.time_ns()
    gaps.install()


def load():
    prepare()
    os.chdir(APPLICATION_DIR)
    module, _, name = os.environ[ENTRY_VARIABLE].partition(":")
    found = getattr(importlib.import_module(module), name.removesuffix("()"))
    return found() if name.endswith("()") else found


@functools.cache
def server():
    """The server of the application. After an error, the next request tries again."""
    application = load()
    django_hosts.allow_local_host()
    django_hosts.keep_debug_pages_local()
    django_static.allow_missing_manifest()
    return django_static.wrap(AsgiServer(application) if _is_asgi(application) else WsgiServer(application))


def _is_asgi(application):
    if any(map(inspect.iscoroutinefunction, [application, type(application).__call__])):
        return True
    # Middleware may return the coroutine of the next application. WSGI has two arguments, and ASGI three.
    try:
        signature = inspect.signature(application)
    except (TypeError, ValueError):
        return False
    try:
        signature.bind("environ", "start_response")
    except TypeError:
        return True
    return False
