"""Probes of the host's SQL functions. Under CPython's `sqlite3`, Django's own run."""

import itertools

from django.db.backends.sqlite3._functions import register

DATES = ["2021-01-03", "2024-02-29", None]
# Around a new year, and in the gap and the fold of summer time in Rome.
MOMENTS = [
    "2024-12-31 23:30:59.000120",
    "2024-03-31 02:30:00",
    "2024-10-27 02:30:00.5",
    "0987-06-05 04:03:02",
    "x",
    None,
]
TIMES = ["00:00:00", "23:59:58.250000", None]
ZONES = (
    [None, "UTC", "America/Port-au-Prince", "Asia/Kathmandu", "UTC-03:30", "+05", "Etc/GMT+5"],
    ["UTC", "Europe/Rome"],
)
DURATIONS = [0, 1, -1, 86_400_000_000, -200_000_500_000, None]
DATE_PARTS, TIME_PARTS = ["year", "quarter", "month", "week", "day"], ["hour", "minute", "second"]
WEEK_PARTS = ["iso_year", "week_day", "iso_week_day"]
PATTERNS = ["", "b", r"^\w+$", "(?i)É", r"\d{,2}\Z", "[]$[]", r"\<a", "(?m)^b$", "^(?P<x>a|1).+?", None]

# Each function with the values of each argument.
CALLS = [
    ("django_date_extract", DATE_PARTS + WEEK_PARTS, DATES),
    ("django_date_trunc", DATE_PARTS, DATES + MOMENTS, [None], [None]),
    ("django_datetime_cast_date", MOMENTS, *ZONES),
    ("django_datetime_cast_time", MOMENTS, *ZONES),
    ("django_datetime_extract", DATE_PARTS + WEEK_PARTS + TIME_PARTS, MOMENTS, ["Asia/Seoul"], ["UTC"]),
    ("django_datetime_trunc", DATE_PARTS + TIME_PARTS, MOMENTS, ["Asia/Seoul"], ["UTC"]),
    ("django_time_extract", TIME_PARTS, TIMES),
    ("django_time_trunc", TIME_PARTS, TIMES + MOMENTS, [None, "Asia/Seoul"], ["UTC"]),
    ("django_time_diff", TIMES, TIMES),
    ("django_timestamp_diff", MOMENTS[:4], MOMENTS[:4]),
    ("django_timestamp_diff", DATES, DATES),
    ("django_format_dtdelta", ["+", " - "], DATES + MOMENTS + DURATIONS, DURATIONS),
    ("django_format_dtdelta", ["+"], DURATIONS, MOMENTS),
    ("django_format_dtdelta", ["*", "/"], DURATIONS, [3, 0.5]),
    ("regexp", PATTERNS, ["", "abé\n", "a\nb\nc", "<a$", 12, 1.0, None]),
    ("power", [2, 0.5], [-2.0]),
    ("sign", [-2, 0, None]),
]


def functions(db):
    register(db)
    for name, *choices in CALLS:
        cases = list(itertools.product(*choices))
        call = f"{name}({', '.join('?' * len(choices))})"
        row = db.execute(f"SELECT {', '.join([call] * len(cases))}", sum(cases, ())).fetchone()
        yield from ((name, *result) for result in zip(cases, row, strict=True))


PROBES = [functions]
