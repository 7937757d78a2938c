"""Probes of the module. Each gets a connection with the empty table `t (id, a)`, and yields the results to compare."""

import collections
import datetime
import decimal
import http
import sqlite3

from .support import attempt, query, with_options


def values(db):
    numbers = [0, True, -(2**63), 2**63, 0.1, float("inf"), float("nan"), http.HTTPStatus.OK, decimal.Decimal("1.10")]
    texts = ["", "a\0é😀", "\ud800", http.HTTPMethod.GET, b"", b"\xff", bytearray(b"a"), memoryview(b"ab")]
    for value in [*numbers, *texts, None, [], datetime.date(2024, 2, 29)]:
        yield query(db, "SELECT ?1, typeof(?1)", [value])


def parameters(db):
    for given in [(), (1, 2), "ab", {"a": 1}, None, {1, 2}]:
        yield query(db, "SELECT ?, '?''?' AS \"?\", /* ? */ ? AS [:b] -- ?", given)
    for given in [{"a": 1, "é": 2, "unused": []}, {"a": 1}, collections.defaultdict(int)]:
        yield query(db, "SELECT :a, @é, :a, $a, 1 AS a$b", given)
    yield query(db, "SELECT ?3, ?, ?1", (1, 2, 3, 4))


def statements(db):
    for sql in ["", "-- a", "SELECT 1; -- b", "SELECT 1; SELECT 2", "SELECT '\0'", "SELECT 'a", "SELEC", b"SELECT 1"]:
        yield query(db, sql)
    for sql in """
        INSERT INTO absent VALUES (1)
        PRAGMA foreign_keys
        CREATE TABLE u (a NOT NULL UNIQUE CHECK (a > 0) REFERENCES t DEFERRABLE INITIALLY DEFERRED)
        /* a */ insert INTO u VALUES (1), (2)
        INSERT INTO u VALUES (1)
        INSERT INTO u VALUES (NULL)
        INSERT INTO u VALUES (0)
        INSERT INTO t VALUES ('a', 1)
        UPDATE u SET a = a + 10 RETURNING a
        DELETE FROM u WHERE 0
        WITH n AS (SELECT 5) INSERT INTO u SELECT * FROM n
        INSERT OR ROLLBACK INTO u VALUES (5)
        SELECT a, a AS "x""y [z]" FROM u
        PRAGMA foreign_keys = ON
        BEGIN
        INSERT INTO u VALUES (99)
        COMMIT
        ROLLBACK
        ROLLBACK
        SAVEPOINT a
        REPLACE INTO t VALUES (7, 1)
        RELEASE a
        PRAGMA table_info(t)
    """.strip().splitlines():
        yield query(db, sql)


def transactions(db):
    def within(sql):
        with db:
            db.execute(sql)

    endings = [db.commit, db.rollback, lambda: within("SELECT 1"), lambda: within("SELEC")]
    endings += [lambda: db.executescript("SELECT 1") and None, lambda: setattr(db, "autocommit", True)]
    for end in endings:
        db.commit()
        yield query(db, "INSERT INTO t (a) VALUES (1)"), attempt(end), db.in_transaction
        db.rollback()
        yield query(db, "SELECT count(*) FROM t")


def scripts(db):
    trigger = "CREATE TRIGGER copy AFTER INSERT ON t BEGIN INSERT INTO u VALUES (';'); SELECT 1; END"
    yield attempt(
        db.executescript, f"CREATE TABLE u (a);; {trigger}; INSERT INTO t (a) VALUES (?); SELEC; DROP TABLE u"
    )
    yield db.executemany("INSERT INTO t (a) VALUES (?)", ([number] for number in range(3))).rowcount
    yield db.executemany("DELETE FROM t", []).rowcount, attempt(db.executemany, "SELECT ?", [[1]])
    db.isolation_level = None
    yield query(db, "SELECT * FROM u"), list(db.iterdump(filter="t"))


def cursors(db):
    cursor = db.cursor()
    yield cursor.fetchone(), cursor.description, cursor.rowcount, cursor.lastrowid
    cursor.execute("VALUES (1), (2), (3), (4), (5), (6)")
    yield next(cursor), cursor.fetchone(), cursor.fetchmany(), cursor.fetchmany(size=2), list(cursor), cursor.fetchall()
    yield cursor.execute("DELETE FROM t").description
    cursor.close()
    yield attempt(cursor.fetchall), attempt(cursor.execute, "SELECT 1")
    db.row_factory, db.text_factory = sqlite3.Row, bytes
    row = db.execute("SELECT 1 AS Id, 'é' AS name").fetchone()
    yield dict(row), row["ID"], row[1:]
    cursor = db.cursor()
    db.close()
    yield attempt(db.commit), attempt(db.cursor), attempt(cursor.execute, "SELECT 1"), db.close()


def converters(db):
    sqlite3.register_converter("boxed", lambda data: [data])
    db.execute("CREATE TABLE u (a BOXED(3) NOT NULL, b timestamp)")
    db.executemany("INSERT INTO u VALUES (?, '2024-01-02 03:04:05')", [[1], [0.1 + 0.2], [1e100], ["é"], [""], [b"\0"]])
    yield query(db, 'SELECT a, +a, b, b AS "c [boxed]", NULL AS "[boxed]", a AS "d [other]" FROM u')


PROBES = [values, parameters, statements, transactions, scripts, cursors]
PROBES += [with_options(statements, isolation_level=None)]
PROBES += [with_options(transactions, autocommit=mode) for mode in (False, True)]
PROBES += [with_options(converters, detect_types=flags) for flags in range(4)]
