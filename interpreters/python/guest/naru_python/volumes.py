"""Tells the files that outlive the container from those that do not, and refuses writes that would be lost."""

import functools
import io
import os
import sys

from wit_world.imports import wasi_filesystem_preopens_0_2_6 as preopens

from .streams import drop

PROJECT_DIR = "/app/"
# As in `project/src/advice/scratch_paths.rs`.
SCRATCH_DIRS = frozenset([".cache", ".next", "__pycache__", "cache", "log", "logs", "node_modules", "temp", "tmp"])


def is_in_volume(path):
    """`path` is absolute."""
    return path.startswith(_volume_dirs())


@functools.lru_cache(64)
def log_once(message):
    print(f"naru: {message}", file=sys.stderr)


def protect_project_files() -> None:
    """A guest has neither native code nor other programs, so Python's audit events cover all of its files but SQLite's."""
    if os.environ.get("NARU_PYTHON_READ_ONLY"):
        sys.addaudithook(_audit)


def _audit(event: str, arguments: tuple) -> None:
    if event == "open":
        name = arguments[0] if arguments[2] & os.O_WRONLY else None  # In WASI, O_RDWR includes this bit.
    elif event in ("os.rename", "os.link"):
        name = arguments[1]
    else:
        return
    if name is None or isinstance(name, int):
        return
    path = os.path.abspath(os.fsdecode(name))
    is_scratch = path.endswith(".log") or not SCRATCH_DIRS.isdisjoint(path.split("/"))
    if path.startswith(PROJECT_DIR) and not is_scratch and not is_in_volume(path):
        message = (
            f"cannot write {path}, since a container loses its changes: to keep them, name a directory of their own with "
            '--storage-path, or set `kind = "python-linux"` and give --storage-path /app; if they need not last, use /tmp, '
            "or deploy with --no-storage"
        )
        log_once(message)  # The node finds it in the log, and `naru status` shows it.
        raise PermissionError(message)


def refuse_django_uploads(filesystem):
    """Django stores a file's name in the database, so a visitor would be told of an upload that is about to vanish."""
    save = filesystem.FileSystemStorage._save

    def save_if_kept(storage, name, content):
        from django.conf import settings

        path = storage.path(name)
        is_static = settings.STATIC_ROOT and path.startswith(os.path.abspath(settings.STATIC_ROOT) + "/")
        if not is_static:
            _require_kept(path, storage.location)
        return save(storage, name, content)

    filesystem.FileSystemStorage._save = save_if_kept


def refuse_werkzeug_uploads(datastructures):
    save = datastructures.FileStorage.save

    def save_if_kept(file, dst, *arguments, **options):
        name = dst.name if isinstance(getattr(dst, "raw", dst), io.FileIO) else dst
        if isinstance(name, str | os.PathLike):
            path = os.path.abspath(name)
            _require_kept(path, os.path.dirname(path))
        return save(file, dst, *arguments, **options)

    datastructures.FileStorage.save = save_if_kept


def _require_kept(path, directory):
    if path.startswith("/tmp/") or is_in_volume(path):
        return
    message = (
        f"cannot save a file: uploads in {directory} are lost when this container is replaced, and other replicas do not see "
        "them: give them a directory of their own, and name it with --storage-path; or use /tmp if they need not last"
    )
    log_once(message)  # Without DEBUG, Django prints no errors.
    raise OSError(message)


@functools.cache
def _volume_dirs():
    mounts = preopens.get_directories()
    drop(*(descriptor for descriptor, _ in mounts))
    return tuple(mount.rstrip("/") + "/" for _, mount in mounts if mount != "/")
