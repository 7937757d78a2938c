"""Serves a WSGI or ASGI application in a Linux container: `serve.py MODULE:NAME`, or `serve.py 'MODULE:FACTORY()'`."""

import importlib
import inspect
import os
import sys

# The project's own version of a package comes first.
sys.path.insert(0, os.getcwd())
sys.path.append("/packages/server")

import naru_django_hosts
import naru_django_static
import uvicorn
from a2wsgi import WSGIMiddleware

# Longer than the time for which a gateway keeps an idle connection, so that no request meets one that is closing.
KEEP_ALIVE_SECONDS = 65


def load(reference):
    module, _, name = reference.partition(":")
    found = getattr(importlib.import_module(module), name.removesuffix("()"))
    return found() if name.endswith("()") else found


def names_in(directory: str) -> list:
    return os.listdir(directory) if os.path.isdir(directory) else []


def with_static_files(application, is_asgi):
    """Django leaves its static files to a web server, and the container has no other."""
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    if settings is None or not settings.configured or "django.contrib.staticfiles" not in settings.INSTALLED_APPS:
        return application
    has_collected = settings.STATIC_ROOT and any(not name.startswith(".") for name in names_in(settings.STATIC_ROOT))
    if has_collected and any("whitenoise" in name for name in settings.MIDDLEWARE):
        return application
    handlers = importlib.import_module("django.contrib.staticfiles.handlers")
    return (handlers.ASGIStaticFilesHandler if is_asgi else handlers.StaticFilesHandler)(application)


def log_refused_writes() -> None:
    """Without DEBUG, Django prints no errors. The node finds a refused write in the log, and `naru status` names it."""

    def log(**_: object) -> None:
        if isinstance(error := sys.exc_info()[1], PermissionError):
            print(f"PermissionError: {error}", file=sys.stderr)

    if signals := sys.modules.get("django.core.signals"):
        signals.got_request_exception.connect(log, weak=False)


def as_asgi(application):
    """Without `wsgi.input_terminated`, Flask would take a chunked body for an empty one."""
    return WSGIMiddleware(lambda environ, respond: application({**environ, "wsgi.input_terminated": True}, respond))


def main(reference):
    application = load(reference)
    naru_django_hosts.allow_local_host()
    if rejection := naru_django_hosts.rejection():
        sys.exit(rejection)
    naru_django_hosts.keep_debug_pages_local()
    naru_django_static.allow_missing_manifest()
    log_refused_writes()
    is_asgi = inspect.iscoroutinefunction(application) or inspect.iscoroutinefunction(application.__call__)
    application = with_static_files(application, is_asgi)
    uvicorn.run(
        application if is_asgi else as_asgi(application),
        host="0.0.0.0",
        port=int(os.environ.get("PORT", "8000")),
        workers=1,
        forwarded_allow_ips="*",
        timeout_keep_alive=KEEP_ALIVE_SECONDS,
    )


if __name__ == "__main__":
    main(sys.argv[1])
