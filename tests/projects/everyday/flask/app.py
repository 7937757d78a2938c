"""Runs unchanged on Naru and on gunicorn."""

import sqlite3
from contextlib import closing

from flask import Flask, jsonify

app = Flask(__name__)
PAGE = app.jinja_env.from_string(
    "<table>{% for row in rows %}<tr><td>{{ row.id }}<td>{{ row.name }}<td>{{ row.price }}{% endfor %}</table>"
)
ROWS = [{"id": number, "name": f"tea & cake {number}", "price": number / 4} for number in range(200)]


def query(sql):
    with closing(sqlite3.connect("shop.db")) as database:
        database.row_factory = sqlite3.Row
        return [dict(row) for row in database.execute(sql)]


@app.get("/")
def line():
    return "Hello"


@app.get("/template")
def template():
    return PAGE.render(rows=ROWS)


@app.get("/rows")
def rows():
    return jsonify(query("SELECT * FROM orders LIMIT 1000"))


@app.get("/scan")
def scan():
    return jsonify(query("SELECT count(*), sum(price) FROM orders WHERE note LIKE '%77%'"))
