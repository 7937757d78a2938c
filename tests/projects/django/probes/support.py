def attempt(function, *arguments):
    """The function's result, or a description of its exception."""
    try:
        return function(*arguments)
    except Exception as error:
        return type(error).__name__, str(error), getattr(error, "sqlite_errorname", None)


def query(db, sql, parameters=()):
    """All that a statement shows of itself."""

    def run():
        cursor = db.execute(sql, parameters)
        return cursor.fetchall(), cursor.description, cursor.rowcount, cursor.lastrowid

    return sql, attempt(run), db.in_transaction, db.total_changes


def with_options(probe, **options):
    """A probe whose connection has these arguments of `connect`."""

    def configured(db):
        return ((options, result) for result in probe(db))

    configured.__name__, configured.options = probe.__name__, options
    return configured
