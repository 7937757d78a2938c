"""Tells the files that outlive the container from those that do not, and reports writes that would be lost."""

import functools
import os
import sys

from wit_world.imports import wasi_filesystem_preopens_0_2_6 as preopens

from .streams import drop


def is_in_volume(path):
    """`path` is absolute."""
    return path.startswith(_volume_dirs())


@functools.lru_cache(64)
def log_once(message):
    print(f"naru: {message}", file=sys.stderr)


def refuse_django_uploads(filesystem):
    """Django stores a file's name in the database, so a visitor would be told of an upload that is about to vanish."""
    save = filesystem.FileSystemStorage._save

    def save_if_kept(storage, name, content):
        from django.conf import settings

        path = storage.path(name)
        is_static = settings.STATIC_ROOT and path.startswith(os.path.abspath(settings.STATIC_ROOT) + "/")
        if _is_lost_unexpectedly(path) and not is_static:
            message = f"cannot save a file: {_explain_loss(storage.location)}"
            log_once(message)  # Without DEBUG, Django prints no errors.
            raise OSError(message)
        return save(storage, name, content)

    filesystem.FileSystemStorage._save = save_if_kept


def warn_of_werkzeug_uploads(datastructures):
    """Only a warning, since many applications save an upload just to process it."""
    save = datastructures.FileStorage.save

    def save_and_warn(file, dst, *arguments, **options):
        if isinstance(dst, str | os.PathLike) and _is_lost_unexpectedly(path := os.path.abspath(dst)):
            log_once(f"warning: {_explain_loss(os.path.dirname(path))}")
        return save(file, dst, *arguments, **options)

    datastructures.FileStorage.save = save_and_warn


def _is_lost_unexpectedly(path):
    return not (path.startswith("/tmp/") or is_in_volume(path))


def _explain_loss(directory):
    return (
        f"uploads in {directory} are lost when this container is replaced, and other replicas do not see them: "
        "give them a directory of their own, and name it with --storage-path"
    )


@functools.cache
def _volume_dirs():
    mounts = preopens.get_directories()
    drop(*(descriptor for descriptor, _ in mounts))
    return tuple(mount.rstrip("/") + "/" for _, mount in mounts if mount != "/")
