# Naru's default release command for Django.
"""Runs `migrate` on a database that this command has found empty once. Its argument is a JSON object:

owner: the application, which the database records. `null` under `naru dev` and `naru run`.
entry: `module`, `module:name` or `module:factory()`. The server's settings count, and `manage.py` may load others.
manage: the project's `manage.py`, if a Dockerfile has built the image and may have put it anywhere.
digest: that of the words of `manage`, joined by spaces.

Django is imported late, because the image may lack it.
"""

from __future__ import annotations

import glob
import hashlib
import importlib
import json
import os
import runpy
import sys
import tempfile
from collections.abc import Iterator

# Django ignores the records of an app that it does not know.
OWNER_APP = "naru"
SESSION_OWNER = "naru dev"
OWN_RELEASE = 'put `release = "python manage.py migrate"` at the top of naru.toml'
DECLINE = "to deploy all the same, give `--unset release`"


def has_digest(path: str, digest: str | None) -> bool:
    try:
        with open(path, "rb") as file:
            return digest == "sha256:" + hashlib.sha256(b" ".join(file.read().split())).hexdigest()
    except OSError:
        return False


def find_script(manage: str, digest: str | None) -> str:
    """Outside the working directory, only the project's own file counts: an image may have other Django projects."""

    def search(*patterns: str) -> Iterator[str]:
        return (path for pattern in patterns for path in sorted(glob.glob(pattern)))

    near = search(glob.escape(manage), "manage.py", "*/manage.py", "*/*/manage.py")
    far = (path for path in search("/*/manage.py", "/*/*/manage.py", "/*/*/*/manage.py") if has_digest(path, digest))
    return os.path.abspath(next(near, None) or next(far, manage))


def load(entry: str | None, manage: str | None) -> bool:
    """Sets Django up as the server does. Returns whether the project uses it."""
    if manage:
        os.chdir(os.path.dirname(manage))
        sys.path.insert(0, os.getcwd())
    if entry:
        module, _, name = entry.partition(":")
        loaded = importlib.import_module(module)
        if name.endswith("()"):
            getattr(loaded, name[:-2])()
    elif manage:
        # The script then only chooses the settings.
        vars(importlib.import_module("django.core.management"))["execute_from_command_line"] = lambda *_: None
        runpy.run_path(manage, run_name="__main__")
    if entry and not ("django.conf" in sys.modules and sys.modules["django.conf"].settings.configured):
        return False
    importlib.import_module("django").setup()
    return True


def is_lost_file() -> bool:
    """Whether the database is a file of this container, which the server's container does not see."""
    from django.db import connection

    if sys.platform != "linux" or connection.vendor != "sqlite":
        return False
    path = os.path.realpath(connection.settings_dict["NAME"])
    with open("/proc/self/mounts") as mounts:
        volumes = [line.split()[1].replace("\\040", " ") for line in mounts]
    return not any(f"{path}/".startswith(f"{volume}/") for volume in volumes)


def make_missing_migrations() -> list[str]:
    """Runs `makemigrations` for the apps that have models and no migration files, and returns their labels.

    `migrate --run-syncdb` would skip an app with an empty package of migrations, and fail for a model of users.
    """
    from django.apps import apps
    from django.conf import settings
    from django.core.management import call_command
    from django.db.migrations.loader import MigrationLoader

    loader = MigrationLoader(None, load=False)
    loader.load_disk()
    migrated = {label for label, _ in loader.disk_migrations}
    labels = [app.label for app in apps.get_app_configs() if app.label not in migrated and any(app.get_models())]
    if labels:
        directory = tempfile.mkdtemp()
        modules = {label: f"naru_migrations_{label}" for label in labels}
        for module in modules.values():
            os.mkdir(f"{directory}/{module}")
            open(f"{directory}/{module}/__init__.py", "w").close()
        sys.path.append(directory)
        settings.MIGRATION_MODULES = {**settings.MIGRATION_MODULES, **modules}
        call_command("makemigrations", *labels, interactive=False, verbosity=0)
        importlib.invalidate_caches()
    return labels


def first_gap() -> tuple[str, str] | None:
    """The label of an app of the project whose model does not fit the database, and the reason."""
    from django.apps import apps
    from django.db import DatabaseError, connection, router

    quote = connection.ops.quote_name
    for model in apps.get_models(include_auto_created=True):
        meta = model._meta
        path = meta.app_config.path
        is_own = f"{path}/".startswith(os.path.join(os.getcwd(), "")) and "-packages/" not in path
        if is_own and meta.can_migrate(connection) and router.allow_migrate_model(connection.alias, model):
            # SQLite takes an unknown name in quotes for a text, unless it has its table.
            columns = ", ".join(f"t.{quote(field.column)}" for field in meta.local_concrete_fields)
            try:
                with connection.cursor() as cursor:
                    cursor.execute(f"SELECT {columns} FROM {quote(meta.db_table)} t WHERE 1 = 0")
            except DatabaseError as error:
                return meta.app_label, f"the database does not fit the model {meta.label} ({error})"
    return None


def migrate(owner: str | None, generated: list[str]) -> None:
    from django.core.management import call_command
    from django.db import connection
    from django.db.migrations.executor import MigrationExecutor

    executor = MigrationExecutor(connection)
    record = (OWNER_APP, owner or SESSION_OWNER)
    applied = executor.recorder.applied_migrations()
    if not applied and set(connection.introspection.table_names()) <= {"django_migrations"}:
        # The record comes first, so that a run that fails halfway can be repeated.
        executor.recorder.record_applied(*record)
    elif record not in applied:
        plan = executor.migration_plan(executor.loader.graph.leaf_nodes())
        if all(migration.app_label in generated for migration, _ in plan):
            return
        lack = f"the database has tables, and lacks migrations; Naru has not set it up for {record[1]}"
        if owner:
            sys.exit(f"{lack}: to apply them, {OWN_RELEASE}; {DECLINE}")
        print(f"warning: {lack}: to apply them, {OWN_RELEASE}")
        sys.exit()
    call_command("migrate", interactive=False)


def main(owner: str | None, entry: str | None, manage: str | None, digest: str | None = None) -> None:
    manage = manage and find_script(manage, digest)
    try:
        if not load(entry, manage):
            return
    except (Exception, SystemExit) as error:
        if not manage:
            raise
        print(f"warning: nothing is migrated, since Django's settings cannot be loaded ({error!r}): set `release`")
        return
    from django.db import connection

    if connection.vendor == "unknown":
        return
    if is_lost_file():
        name = connection.settings_dict["NAME"]
        remedy = f"{name} is not on a volume: give its directory as --storage-path"
        if owner and first_gap():
            sys.exit(f"the database lacks tables, and cannot keep any, since {remedy}; {DECLINE}")
        print(f"warning: nothing is migrated, since {remedy}")
        return
    generated = make_missing_migrations()
    migrate(owner, generated)
    gap = first_gap()
    if gap:
        label, reason = gap
        command = f"run `python manage.py makemigrations {label}`"
        if label in generated:
            command += " with the models that the database has, and again with the new ones"
        sys.exit(f"{reason}: {command}, and keep the files; {DECLINE if owner else 'or start with an empty database'}")


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))
