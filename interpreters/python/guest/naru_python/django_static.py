"""Serves Django's static files, which its application leaves to `runserver` or to a web server in front of it."""

import contextlib
import mimetypes
import os
import sys
import zlib
from pathlib import Path
from urllib.parse import unquote


def allow_missing_manifest() -> None:
    """Without `collectstatic`, a storage with a manifest would fail each page that names a file. Linux servers use this, too."""
    if "django.contrib.staticfiles.apps" not in sys.modules:
        return
    from django.contrib.staticfiles.storage import ManifestFilesMixin
    from django.core.files.storage import FileSystemStorage

    hashed_name = ManifestFilesMixin.stored_name

    def stored_name(storage, name):
        is_uncollected = isinstance(storage, FileSystemStorage) and not storage.hashed_files
        return name if is_uncollected else hashed_name(storage, name)

    ManifestFilesMixin.stored_name = stored_name


def wrap(server):
    """Returns `server` itself, unless its application is Django's, and has static files below a path of its own host."""
    if "django.contrib.staticfiles.apps" not in sys.modules:
        return server
    from django.conf import settings

    prefix = str(settings.STATIC_URL or "")
    return _StaticFiles(server, prefix, settings.STATIC_ROOT) if prefix.startswith("/") else server


class _StaticFiles:
    def __init__(self, server, prefix, collected_dir):
        self._server, self._prefix, self._collected_dir = server, prefix, collected_dir

    def handle(self, request, response):
        is_static = request.method in ("GET", "HEAD") and request.raw_path.startswith(self._prefix)
        file = is_static and self._find(unquote(request.raw_path.removeprefix(self._prefix)))
        if not file:
            self._server.handle(request, response)
            return
        content = Path(file).read_bytes()
        # Django's own view compares modification times, which are the same in all versions of an image.
        tag = f'"{len(content):x}-{zlib.crc32(content):x}"'.encode()
        headers = [("etag", tag), ("cache-control", b"no-cache"), ("x-content-type-options", b"nosniff")]
        if tag in dict(request.headers).get("if-none-match", b""):
            response.start(304, headers)
        else:
            media_type = mimetypes.guess_file_type(file)[0] or "application/octet-stream"
            response.start(
                200, [*headers, ("content-type", media_type.encode()), ("content-length", b"%d" % len(content))]
            )
        with contextlib.suppress(BrokenPipeError):
            if response.body:
                response.body.write_blocking(content)
            response.finish()

    def _find(self, name):
        from django.contrib.staticfiles import finders

        # `collectstatic` leaves out hidden files, too.
        if any(not part or part.startswith(".") for part in name.split("/")):
            return None
        candidates = (finders.find(name), self._collected_dir and os.path.join(self._collected_dir, name))
        return next((file for file in candidates if file and os.path.isfile(file)), None)
