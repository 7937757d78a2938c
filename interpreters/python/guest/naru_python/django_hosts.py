"""Finds a Django that would respond to its public URL with 400, or with debug pages. Linux servers have this file, too.

Gateways serve a name under `.localhost` only to the cluster's own hosts. Debug pages are as safe there as under `runserver`.
"""

from __future__ import annotations

import os
import sys
from typing import Any

DEBUG_PAGES = (
    "DEBUG is on, so Django would show its settings and code to the visitors of {host}: "
    "set DEBUG = False, or deploy with `--expose private`"
)


def allow_local_host() -> None:
    """`ALLOWED_HOSTS` has the names of its author's deployment, and the default name is never among them."""
    host, settings = os.environ.get("NARU_HOST", ""), _settings()
    if settings is None:
        return
    # Django has this default only since its version 3.1.
    if settings.DEBUG and not settings.ALLOWED_HOSTS:
        settings.ALLOWED_HOSTS = [".localhost", "127.0.0.1", "[::1]"]
    elif host.endswith(".localhost"):
        settings.ALLOWED_HOSTS = [*settings.ALLOWED_HOSTS, host]


def rejection() -> str | None:
    """A message if the loaded application must not serve its host. Only a public application has one."""
    host, settings = os.environ.get("NARU_HOST"), _settings()
    if not host or settings is None:
        return None
    if settings.DEBUG and not host.endswith(".localhost"):
        return DEBUG_PAGES.format(host=host)
    # Without this middleware, Django looks at the host only when a view does.
    if "django.middleware.common.CommonMiddleware" not in settings.MIDDLEWARE:
        return None

    from django.core.exceptions import DisallowedHost
    from django.http import HttpRequest

    request = HttpRequest()
    request.META["HTTP_HOST"] = host
    try:
        request.get_host()
    except DisallowedHost:
        return f'Django would respond to every request with 400: add "{host}" to ALLOWED_HOSTS, or give another --host'
    return None


def keep_debug_pages_local() -> None:
    """Refuses requests for other hosts. They can reach a running pod, as when the cluster gets a domain."""
    settings = _settings()
    if not os.environ.get("NARU_HOST") or settings is None or not settings.DEBUG:
        return

    from django.core.handlers.base import BaseHandler
    from django.http import HttpResponseForbidden

    def refusal(request: Any) -> Any:
        host = request.META.get("HTTP_HOST", "").lower().rsplit(":", 1)[0]
        # In its namespace, an application has a name without a dot.
        if "." not in host or host.endswith(".localhost"):
            return None
        return HttpResponseForbidden("DEBUG is on, so this application serves only names under .localhost\n", "text/plain")

    # Django before 3.1 has only the first.
    respond, respond_async = BaseHandler.get_response, getattr(BaseHandler, "get_response_async", None)

    async def check_async(handler: Any, request: Any) -> Any:
        return refusal(request) or await respond_async(handler, request)

    BaseHandler.get_response = lambda handler, request: refusal(request) or respond(handler, request)
    BaseHandler.get_response_async = check_async


def _settings() -> Any:
    """`None` unless the loaded application is Django's."""
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    return settings if settings is not None and settings.configured else None
