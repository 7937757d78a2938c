"""Finds a Django that would respond to its own URL with 400. Linux servers have this file, too."""

import os
import sys


def rejection():
    """A message if the loaded application does not admit its host."""
    host = os.environ.get("NARU_HOST")
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    if not host or settings is None or not settings.configured:
        return None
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
