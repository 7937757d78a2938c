import hashlib
import importlib
import io
import os
import sys
import urllib.error
import urllib.request

from flask import Flask, Response, make_response, render_template, request, session, url_for
from spin_sdk.wit.imports import fermyon_spin_sqlite_2_0_0 as sqlite
from werkzeug.datastructures import FileStorage

# Flask-Login imports the first, and with it `pdb`.
for name in ["flask.testing", "doctest", "pydoc"]:
    importlib.import_module(name)

app = Flask(__name__)
app.secret_key = os.environ["SECRET_KEY"]
os.makedirs(app.instance_path, exist_ok=True)
app.config["PROGRAM"] = sys.argv[0]


@app.get("/")
def index():
    session["visits"] = session.get("visits", 0) + 1
    response = make_response(render_template("index.html", name="<kim>", visits=session["visits"]))
    response.set_cookie("theme", "dark")
    return response


@app.get("/settings")
def settings():
    import statistics  # It is not in the interpreter's snapshot.

    return {
        "key": app.secret_key,
        "mean": statistics.mean([1, 3]),
        "url": url_for("index", _external=True),
        "files": sorted(os.listdir()),
    }


@app.post("/echo")
def echo():
    data = request.get_data()
    return Response(data[start : start + 50_000] for start in range(0, len(data), 50_000))


@app.get("/upload")
def upload():
    try:
        FileStorage(io.BytesIO(b"a")).save(request.args["to"])
    except OSError as error:
        return str(error)
    return "saved"


@app.get("/hashes")
def hashes():
    """With the parameters of Werkzeug for scrypt."""
    results = [
        hashlib.scrypt(b"word", salt=b"salt", n=2**15, r=8, p=1, maxmem=132 * 2**18, dklen=8).hex(),
        hashlib.pbkdf2_hmac("sha256", b"word", bytearray(b"salt"), 10_000)[:8].hex(),
    ]
    try:
        hashlib.pbkdf2_hmac("sha256", b"word", b"salt", 10**9)
    except ValueError as error:
        results.append(str(error))
    return " ".join(results)


@app.get("/sql")
def sql():
    with sqlite.Connection.open("default") as connection:
        return str(connection.execute("SELECT 1 + ?", [sqlite.Value_Integer(2)]).rows[0].values[0].value)


@app.get("/fetch")
def fetch():
    try:
        with urllib.request.urlopen(request.args["url"], timeout=30) as response:
            return response.read()
    except urllib.error.HTTPError as error:
        return error.reason


@app.get("/inward")
def inward():
    return "", 302, {"location": "http://assets.naru.internal/"}
