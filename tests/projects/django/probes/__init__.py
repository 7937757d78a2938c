"""Views that compare the replicated database with CPython's own `sqlite3`, which the interpreter has as `_sqlite3`."""

import _sqlite3
import contextlib
import sqlite3

from django.conf import settings
from django.contrib.auth.models import User
from django.db import transaction
from django.http import HttpResponse
from django.urls import path

from . import differences, functions, module
from .support import attempt

# Cursors whose connections outlive their request.
FORGOTTEN = []


def results(probe, driver, name):
    with contextlib.closing(driver.connect(name, **getattr(probe, "options", {}))) as db:
        db.executescript("DROP TABLE IF EXISTS u; DROP TABLE IF EXISTS t; CREATE TABLE t (id INTEGER PRIMARY KEY, a)")
        return [repr(result) for result in probe(db)]


def compare(request):
    """Responds with a line for each unexpected result, and then `done`."""
    file, lines = settings.DATABASES["default"]["NAME"], []
    for probe in module.PROBES + functions.PROBES:
        expected = results(probe, _sqlite3, ":memory:")
        for name in (file, ":memory:"):
            for ours, theirs in zip(results(probe, sqlite3, name), expected, strict=True):
                if ours != theirs:
                    lines.append(f"{probe.__name__} on {name}: {ours}, but CPython has {theirs}")
    for action, text in differences.cases(file):
        if text not in (result := repr(attempt(action))):
            lines.append(f"{result} lacks {text}")
    FORGOTTEN.append(sqlite3.connect(file).execute("INSERT INTO t (a) VALUES ('never committed')"))
    return HttpResponse("\n".join([*lines, "done"]))


@transaction.atomic
def count(request):
    """Reads before it writes, which a deferred transaction could not do beside other writers."""
    number = User.objects.count()
    User.objects.create(username=f"user{number}")
    return HttpResponse(str(number))


urlpatterns = [path("compare", compare), path("count", count)]
